# A service that has completed becomes a job, and then a service again.
{"seed":247,"nodes":3,"conditions":{},"reaches":["ModeChanged"]}
[{"Compose":[{"version":0,"database":"Volume"},{"Up":{"with_tools":false,"accepts_change":false}}]},120]
[{"Compose":[{"version":1,"database":"Volume","seed_is_job":true},{"Up":{"with_tools":false,"accepts_change":false}}]},120]
[{"Compose":[{"version":2,"database":"Volume"},{"Up":{"with_tools":false,"accepts_change":false}}]},120]
