# A checkout that knows nothing of the home deploys the project after its removal.
{"seed":247,"nodes":3,"conditions":{},"reaches":["ComposeAtHome"]}
[{"Compose":[{"database":"Directory","media":"Directory","workers":2,"is_on_node":true},{"Up":{"with_tools":false,"accepts_change":false}}]},49]
[{"Compose":[{"database":"Directory","media":"Directory","workers":2,"is_on_node":true},{"Down":{"volumes":true}}]},49]
[{"Compose":[{"database":"Directory","media":"Directory","workers":2,"is_second":true},{"Up":{"with_tools":false,"accepts_change":false}}]},49]
