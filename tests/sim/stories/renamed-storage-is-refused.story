# A deployment gave a database other storage without a confirmation.
{"seed":0,"nodes":1,"conditions":{},"reaches":["ComposeAccepted","ComposeRefused"]}
[{"Compose":[{"version":2,"database":"Directory"},{"Up":{"with_tools":false,"accepts_change":false}}]},40]
[{"Compose":[{"version":3,"database":"Directory","is_renamed":true},{"Up":{"with_tools":false,"accepts_change":false}}]},25]
