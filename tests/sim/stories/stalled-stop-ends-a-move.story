# New replicas waited two minutes for a move, although the source's engine had failed every stop.
{"seed":1,"nodes":2,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"has_entry_point":false,"first_level":null},"reaches":["MoveStopping","MoveFailed","InstancesArePlaced"]}
[{"Deploy":{"name":"worker","replicas":1,"storage":"SharedVolume","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},40]
[{"Hardship":{"machine":0,"fault":"EngineErrors","seconds":null}},1]
[{"MoveData":{"target":0,"to":0}},25]
[{"Service":["worker",{"Scale":3}]},60]
