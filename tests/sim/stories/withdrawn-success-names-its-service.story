# A deployment that failed after its early success listed no failed service.
{"seed":793,"nodes":3,"conditions":{"shares_machines":true,"hostile_network":true,"backups_in_cluster":false,"first_level":null},"reaches":["OutcomesAreTrue"]}
[{"Pool":1},40]
[{"Compose":[{"version":0,"database":"HostPath","media":"Volume","workers":0,"is_second":false,"is_renamed":false,"crashes":false},{"Up":{"with_tools":false,"accepts_change":false}}]},49]
[{"Deploy":{"name":"web","replicas":1,"storage":"SharedVolume","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},0]
[{"Compose":[{"version":1,"database":"HostPath","media":"Volume","workers":0,"is_second":false,"is_renamed":false,"crashes":true},{"Up":{"with_tools":true,"accepts_change":false}}]},16]
[{"Deploy":{"name":"worker","replicas":1,"storage":null,"route":false,"reservation":false,"probe":false,"stops_for_backups":false}},0]
[{"Cloud":"DeployOversized"},3]
[{"Compose":[{"version":2,"database":"HostPath","media":"Volume","workers":0,"is_second":false,"is_renamed":false,"crashes":true},"Start"]},26]
