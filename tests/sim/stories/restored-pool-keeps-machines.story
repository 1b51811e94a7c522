# After a restore, a pool deleted a machine with data that was newer than the backup.
{"seed":1,"nodes":1,"conditions":{},"reaches":["VolumesRestored","StateRestored"]}
[{"Pool":2},40]
[{"Deploy":{"name":"worker","replicas":1,"storage":"SharedVolume"}},268]
[{"Service":["worker","BackUp"]},129]
[{"Service":["worker",{"Restore":14}]},39]
[{"Cloud":{"RestoreState":20}},53]
