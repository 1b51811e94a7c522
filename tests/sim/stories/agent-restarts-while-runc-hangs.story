# A restarted agent only tried to remove the container whose start hung, and never reported the fault.
{"seed":127,"nodes":1,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"first_level":null},"reaches":["StartsHaveDeadlines","NodeWithdrawn"]}
[{"Pool":2},85]
[{"DeployStack":{"is_green":true,"standby":null,"changes_port":true,"defect":null,"rolls_back":false}},599]
[{"Hardship":{"machine":12,"fault":"HungRunc","seconds":222}},1]
[{"Cloud":"Omit"},62]
[{"Node":[48,"RestartAgent"]},25]
