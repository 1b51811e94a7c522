# A node with a volume was removed because its provider omitted it during a partition.
{"seed":190,"nodes":1,"conditions":{},"reaches":["MachineOmitted"]}
[{"Pool":2},40]
[{"Deploy":{"name":"db","replicas":1}},0]
[{"Deploy":{"name":"wiki","replicas":1,"storage":"OwnVolume","stops_for_backups":true}},0]
[{"Deploy":{"name":"flex","replicas":1,"probe":true}},133]
["BackUpAll",1]
[{"Service":["db",{"Release":{"defect":"MigrationFails","changes_port":true}}]},24]
[{"Reclaim":2},49]
[{"Service":["flex",{"Scale":2}]},45]
[{"Service":["db",{"Scale":1}]},92]
[{"Service":["wiki",{"Scale":2}]},20]
[{"Cloud":"Omit"},44]
