# A container crashed while a repeated start still hung. It stayed ready, so its deployment succeeded.
{"seed":335,"nodes":1,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"first_level":null},"reaches":["LateStart","OutcomesAreTrue"]}
[{"DeployStack":{"is_green":false,"standby":1,"changes_port":true,"defect":"Crashes","rolls_back":false}},16]
[{"Hardship":{"machine":46,"fault":"HungRunc","seconds":165}},0]
