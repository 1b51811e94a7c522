# The cluster's schedule backs up a database in a host path, which then continues on each other node.
{"seed":74,"nodes":3,"conditions":{},"reaches":["ImplicitBackupSaved","VolumesRestored"]}
["EnableBackups",5]
[{"Compose":[{"version":1,"database":"HostPath","media":"Volume","workers":2},{"Up":{"with_tools":false,"accepts_change":false}}]},120]
[{"Compose":[{"version":1,"database":"HostPath","media":"Volume","workers":2},{"Restore":0}]},60]
[{"Compose":[{"version":1,"database":"HostPath","media":"Volume","workers":2},{"Restore":1}]},60]
