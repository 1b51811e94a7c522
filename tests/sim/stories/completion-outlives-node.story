# A completed one-shot service ran again when a pool removed its node.
{"seed":60,"nodes":1,"conditions":{},"reaches":["InstanceCompleted","NodeRemoved"]}
[{"Pool":3},40]
[{"Deploy":{"name":"web","replicas":1}},0]
[{"Deploy":{"name":"db","replicas":1}},0]
[{"Compose":[{"version":1,"media":"Volume","workers":1,"is_second":true},{"Up":{"with_tools":false,"accepts_change":false}}]},88]
[{"Compose":[{"version":2,"media":"Volume","workers":1},{"Up":{"with_tools":true,"accepts_change":false}}]},139]
[{"Pool":0},53]
