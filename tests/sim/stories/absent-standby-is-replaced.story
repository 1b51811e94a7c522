# The standby stays away for more than ten minutes. Its successor takes over, and its own copy is deleted.
{"seed":1,"nodes":3,"reaches":["VolumeStandbyChanged","MirrorTakenOver"]}
[{"Deploy":{"name":"db","replicas":1,"storage":"Replicated"}},0]
[{"Deploy":{"name":"worker","replicas":1,"storage":"Replicated"}},40]
[{"Mirror":{"Node":["Standby",{"PowerOff":{"seconds":700}}]}},660]
[{"Mirror":{"Node":["Primary",{"PowerOff":{"seconds":40}}]}},0]
