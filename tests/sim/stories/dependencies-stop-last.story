# A stop ignored depends_on.
{"seed":3,"nodes":1,"conditions":{},"reaches":["DependenciesStopLast"]}
[{"Compose":[{"workers":2},{"Up":{"with_tools":false,"accepts_change":false}}]},638]
[{"Compose":[{"version":2,"workers":2},{"Stop":null}]},96]
