# A node whose runc hung stayed ready, and kept the replicas that it could not start.
{"seed":1,"nodes":2,"reaches":["InstanceLost","LateStart","StalledStart"]}
[{"Deploy":{"name":"wiki","replicas":2}},30]
[{"Hardship":{"machine":0,"fault":"HungRunc","seconds":240}},1]
[{"Deploy":{"name":"web","replicas":2}},2]
[{"Deploy":{"name":"worker","replicas":1}},2]
[{"Deploy":{"name":"db","replicas":1}},300]
