# High availability let a stalled first start count as interchangeable, although its image declares a volume.
{"seed":1983,"nodes":2,"conditions":{},"reaches":["NodeWithdrawn"]}
[{"Node":[1,"Drain"]},5]
[{"Hardship":{"machine":0,"fault":"HungContainerd","seconds":150}},2]
[{"Deploy":{"name":"db","replicas":1,"storage":"ImageVolume","route":true,"is_highly_available":true}},5]
[{"Node":[1,"Activate"]},200]
