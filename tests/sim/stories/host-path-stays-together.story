# Services that shared a host path got a copy each, on different nodes.
{"seed":2,"nodes":2,"conditions":{},"reaches":["VolumesAreShared"]}
[{"Compose":[{"version":1,"media":"HostPath"},{"Up":{"with_tools":true,"accepts_change":true}}]},81]
