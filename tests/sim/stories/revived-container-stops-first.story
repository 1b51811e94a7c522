# After a snapshot, the current version opened the volume while the revived one still ran.
{"seed":1,"nodes":1,"reaches":["MachineReverted","RolloutCompleted"]}
[{"Deploy":{"name":"db","replicas":1,"storage":"OwnVolume"}},30]
[{"Snapshot":{"machine":0,"restarts_agent":false}},5]
[{"Service":["db",{"Release":{"defect":null,"changes_port":false}}]},40]
["RevertMachine",60]
