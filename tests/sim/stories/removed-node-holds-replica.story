# After node rm --force, a replica with backups started empty.
{"seed":74,"nodes":2,"conditions":{},"reaches":["MachineRemoved","FailuresHaveCauses"]}
[{"Deploy":{"name":"flex","replicas":1,"storage":"ProjectDirectory"}},295]
["BackUpAll",8]
[{"RemoveMachine":57},43]
