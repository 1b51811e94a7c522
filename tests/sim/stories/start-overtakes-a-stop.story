# A start that was committed before the plan of the stop made the requested stop look like Skein's choice.
{"seed":875549290,"nodes":1,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"has_entry_point":true,"first_level":null},"reaches":["NoChosenOutage"]}
[{"DeployStack":{"is_green":false,"standby":1,"changes_port":false,"defect":null,"rolls_back":false}},24]
[{"ControlStack":"Stop"},0]
[{"ControlStack":"Start"},123]
