# A rollback repeated a one-shot service that had completed.
{"seed":0,"nodes":1,"conditions":{},"reaches":["RolledBackToCompletedVersion"]}
[{"Compose":[{},{"Up":{"with_tools":false,"accepts_change":false}}]},226]
[{"Compose":[{"version":2},{"Up":{"with_tools":false,"accepts_change":false}}]},65]
[{"Compose":[{"version":3},"RollBack"]},17]
