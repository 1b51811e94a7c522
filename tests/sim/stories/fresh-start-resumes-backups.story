# Backups of a new volume stay suspended, with an alert, until the user follows its advice.
{"seed":74,"nodes":2,"conditions":{},"reaches":["VolumeBackupFailed","HealthyClustersAreQuiet"]}
["EnableBackups",0]
[{"Deploy":{"name":"worker","replicas":1,"storage":"ProjectDirectory","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},305]
[{"RemoveMachine":57},132]
[{"Leave":{"CrashLoop":{"is_global":false}}},227]
