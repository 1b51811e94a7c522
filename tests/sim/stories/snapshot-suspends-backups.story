# A snapshot passed for a reboot, so its older volume was backed up over the newer data.
{"seed":86,"nodes":1,"conditions":{},"reaches":["NodeRolledBack","VolumeBackupFailed"]}
[{"Snapshot":{"machine":11,"restarts_agent":false}},2]
[{"Compose":[{"version":1,"database":"Volume"},{"Up":{"with_tools":false,"accepts_change":false}}]},86]
[{"Idle":{"days":1}},79]
["BackUpAll",166]
["RevertMachine",105]
["BackUpAll",177]
