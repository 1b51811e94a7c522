# The standby is due to be replaced when both nodes lose power. The primary needs it before it can go alone.
{"seed":557,"nodes":3,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"has_entry_point":false,"first_level":null},"reaches":["MirrorHandedOver"]}
[{"Deploy":{"name":"db","replicas":1,"storage":"Replicated","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},11]
[{"Deploy":{"name":"worker","replicas":1,"storage":"Replicated","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},22]
[{"Mirror":{"CutLink":{"seconds":42}}},52]
[{"Mirror":{"Node":["Standby",{"Unplug":{"seconds":29}}]}},1]
[{"Mirror":{"Node":["Primary",{"Unplug":{"seconds":29}}]}},6]
[{"Mirror":{"Node":["Standby","Activate"]}},6]
[{"Mirror":{"Node":["Primary","Drain"]}},142]
[{"Service":["db",{"Release":{"defect":null,"changes_port":false}}]},86]
[{"Mirror":{"Node":["Standby",{"PowerOff":{"seconds":20}}]}},0]
[{"Mirror":{"Node":["Primary",{"PowerOff":{"seconds":702}}]}},596]
