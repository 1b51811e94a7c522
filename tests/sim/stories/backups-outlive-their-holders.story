# The machines leave one at a time, and each successor receives the earlier backups.
{"seed":1,"nodes":4,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":true,"first_level":null},"reaches":["BackupsSurviveANode","VolumesRestored"]}
[{"Deploy":{"name":"wiki","replicas":1,"storage":"OwnVolume","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},60]
["BackUpAll",60]
[{"Service":["wiki",{"Restore":3}]},60]
[{"Node":[0,"Drain"]},120]
["BackUpAll",60]
[{"Node":[1,{"PowerOff":{"seconds":170}}]},60]
["BackUpAll",180]
[{"RemoveMachine":2},120]
[{"Service":["wiki",{"Restore":3}]},60]
