# The anonymous volume of a replica that did not run was deleted after a week.
{"seed":85,"nodes":1,"conditions":{},"reaches":["ServiceScaled","DaysPassed"]}
[{"Deploy":{"name":"flex","replicas":2,"storage":"ImageVolume"}},428]
[{"Idle":{"days":8}},266]
