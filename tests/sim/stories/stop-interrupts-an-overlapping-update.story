# The container of a successor that was stopped before it took over is not the one that its replica keeps.
{"seed":656,"nodes":3,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"has_entry_point":true,"first_level":null},"reaches":["ContainersAreKept"]}
[{"Service":["db","Crash"]},68]
[{"ControlStack":"Restart"},25]
[{"DeployStack":{"is_green":false,"standby":null,"changes_port":false,"defect":null,"rolls_back":true,"is_highly_available":true}},35]
[{"Compose":[{"version":1,"database":null,"media":null,"workers":2,"is_second":false,"is_renamed":false,"crashes":false,"is_on_node":true,"is_highly_available":true},{"Up":{"with_tools":true,"accepts_change":false}}]},21]
[{"StallLeaderAfter":16},4]
[{"DeployStack":{"is_green":true,"standby":null,"changes_port":true,"defect":"Crashes","rolls_back":true,"is_highly_available":true}},16]
[{"Compose":[{"version":2,"database":null,"media":null,"workers":2,"is_second":true,"is_renamed":false,"crashes":false,"is_on_node":true,"is_highly_available":true},{"Up":{"with_tools":true,"accepts_change":false}}]},4]
[{"Compose":[{"version":2,"database":null,"media":null,"workers":2,"is_second":false,"is_renamed":false,"crashes":false,"is_on_node":true,"is_highly_available":true},{"Stop":null}]},20]
[{"Compose":[{"version":2,"database":null,"media":null,"workers":2,"is_second":false,"is_renamed":false,"crashes":false,"is_on_node":true,"is_highly_available":true},"Restart"]},21]
