# A machine that runs a master without a vote was predicted to take the quorum with it.
{"seed":73,"nodes":1,"conditions":{"shares_machines":true,"hostile_network":false,"backups_in_cluster":false,"first_level":null},"reaches":["ForecastRestarts"]}
[{"Pool":2},54]
[{"Deploy":{"name":"flex","replicas":1,"storage":null,"route":false,"reservation":false,"probe":false,"stops_for_backups":false}},472]
[{"Cloud":"AddMaster"},126]
[{"ForecastLoss":43},0]
