# A replica was restored under a new volume name, and then returned to the old one. The empty volume superseded its backups.
{"seed":151,"nodes":3,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"first_level":null},"reaches":["VolumesRestored","VolumeBackupFailed"]}
[{"Deploy":{"name":"web","replicas":1,"storage":null,"route":false,"reservation":false,"probe":false,"stops_for_backups":false}},0]
[{"Compose":[{"version":0,"database":"SavedVolume","media":"Volume","workers":0,"is_second":false,"is_renamed":false,"crashes":false},{"Up":{"with_tools":false,"accepts_change":false}}]},74]
[{"Compose":[{"version":0,"database":"SavedVolume","media":"Volume","workers":0,"is_second":false,"is_renamed":true,"crashes":false},{"Up":{"with_tools":false,"accepts_change":true}}]},139]
[{"Hardship":{"machine":3,"fault":"Partition","seconds":null}},381]
[{"Compose":[{"version":2,"database":"SavedVolume","media":"Volume","workers":0,"is_second":false,"is_renamed":false,"crashes":false},"Restart"]},67]
[{"Compose":[{"version":2,"database":"SavedVolume","media":"Volume","workers":0,"is_second":false,"is_renamed":false,"crashes":false},"StartInDocker"]},42]
[{"Idle":{"days":32}},142]
["RestoreLostNode",0]
