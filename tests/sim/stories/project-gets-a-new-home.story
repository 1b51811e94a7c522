# The home's node leaves the cluster during a deployment. The user follows the hint to run up --move-home.
{"seed":130,"nodes":2,"conditions":{"shares_machines":false,"hostile_network":false,"first_level":null},"reaches":["HomeMoved"]}
[{"Compose":[{"version":2,"database":null,"media":"Directory","workers":0,"is_second":false,"is_renamed":false,"crashes":false,"is_on_node":true},{"Up":{"with_tools":true,"accepts_change":false}}]},4]
[{"RemoveMachine":38},900]
