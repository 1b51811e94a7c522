# A node that had returned from a snapshot was rejected for its lower incarnation, and ran its old
# containers unseen.
{"seed":41,"nodes":1,"conditions":{"shares_machines":true},"reaches":["MachineReverted","NodeRolledBack"]}
[{"Pool":2},40]
[{"Deploy":{"name":"wiki","replicas":3,"storage":"BindMount"}},0]
[{"Service":["wiki",{"Release":{"defect":"MigrationFails","changes_port":true}}]},118]
[{"Snapshot":{"machine":53,"restarts_agent":true}},30]
["CrashLeader",0]
[{"Idle":{"days":1}},31]
[{"Service":["wiki",{"Release":{"defect":null,"changes_port":false}}]},1]
[{"Node":[1,{"Unplug":{"seconds":23}}]},40]
["RevertMachine",0]
