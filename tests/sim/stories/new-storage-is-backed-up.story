# A volume that replaced a host path had no backup until the next scheduled time.
{"seed":800,"nodes":1,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"first_level":null},"reaches":["ImplicitBackupSaved"]}
[{"Compose":[{"version":1,"database":"HostPath","media":null,"workers":0,"is_second":false,"is_renamed":false,"crashes":true},{"Up":{"with_tools":false,"accepts_change":false}}]},219]
["EnableBackups",92]
[{"Compose":[{"version":1,"database":"HostPath","media":null,"workers":0,"is_second":true,"is_renamed":false,"crashes":false},{"Up":{"with_tools":true,"accepts_change":false}}]},105]
