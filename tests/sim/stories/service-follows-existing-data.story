# A migrated database started empty on another node.
{"seed":247,"nodes":2,"conditions":{},"reaches":["DataMigrated","DataAdopted"]}
[{"Compose":[{"database":"HostPath"},{"Migrate":0}]},28]
[{"Deploy":{"name":"db","replicas":1}},0]
[{"Compose":[{"database":"HostPath"},{"Up":{"with_tools":false,"accepts_change":false}}]},49]
