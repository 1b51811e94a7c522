# A directory was split if its only writer was in an inactive profile.
{"seed":132,"nodes":1,"conditions":{},"reaches":["RunStarted","VolumesAreShared"]}
[{"Compose":[{"media":"Directory"},{"Run":"Tools"}]},145]
[{"Compose":[{"media":"Directory"},{"Up":{"with_tools":false,"accepts_change":false}}]},44]
