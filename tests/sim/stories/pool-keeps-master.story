# A pool deleted a machine that ran a master.
{"seed":2,"nodes":1,"conditions":{},"reaches":["MasterAdded","PoolBlocked"]}
[{"Pool":2},428]
[{"Cloud":"AddMaster"},26]
[{"Cloud":"Hang"},188]
