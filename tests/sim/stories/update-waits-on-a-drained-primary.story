# Both nodes of a mirror are drained. The service keeps running on the primary, and its update waits for a node.
{"seed":1588,"nodes":2,"reaches":["MirrorHandedOver","NoRoom"]}
[{"Deploy":{"name":"db","replicas":1,"storage":"Replicated"}},138]
[{"Mirror":{"Node":["Primary","Drain"]}},178]
[{"Mirror":{"Node":["Primary","Drain"]}},10]
[{"Service":["db",{"Release":{"defect":null,"changes_port":false}}]},47]
