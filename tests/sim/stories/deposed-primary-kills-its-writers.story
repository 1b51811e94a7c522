# The containers of a primary that was cut off still run when it returns. Its frozen writes must not complete.
{"seed":1,"nodes":3,"reaches":["MirrorTakenOver","WriterKilled","MirrorHandedOver"]}
[{"Deploy":{"name":"db","replicas":1,"storage":"Replicated"}},0]
[{"Deploy":{"name":"worker","replicas":1,"storage":"Replicated"}},40]
[{"Mirror":{"Node":["Primary",{"Unplug":{"seconds":50}}]}},100]
[{"Mirror":{"Node":["Primary","Drain"]}},30]
