# The primary writes without its standby, and then loses power. The services must wait for it.
{"seed":1,"nodes":3,"reaches":["VolumesOutOfSync","NodeDown","AcknowledgedWritesAreKept"]}
[{"Deploy":{"name":"db","replicas":1,"storage":"Replicated"}},0]
[{"Deploy":{"name":"worker","replicas":1,"storage":"Replicated"}},40]
[{"Mirror":{"CutLink":{"seconds":60}}},30]
[{"Mirror":{"Node":["Primary",{"PowerOff":{"seconds":60}}]}},60]
