# A reboot stopped a replica to move it, although the anonymous volume of its earlier image tied it to the node.
{"seed":264,"nodes":2,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"has_entry_point":false,"first_level":null},"reaches":["NoChosenOutage"]}
[{"Deploy":{"name":"web","replicas":1,"storage":null,"route":false,"reservation":false,"probe":false,"stops_for_backups":false}},0]
[{"Deploy":{"name":"wiki","replicas":1,"storage":"ImageVolume","route":false,"reservation":false,"probe":false,"stops_for_backups":false,"is_highly_available":true}},442]
[{"Service":["wiki",{"Release":{"defect":"Crashes","changes_port":false}}]},41]
[{"RebootAll":{"allow_interruption":true}},53]
