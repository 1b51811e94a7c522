{"seed":894,"nodes":1,"conditions":{"shares_machines":false,"hostile_network":false,"first_level":7},"reaches":["LostMachinesAreReplaced"]}
[{"Pool":3},40]
[{"Deploy":{"name":"flex","replicas":1,"storage":"BindMount","route":false,"reservation":false,"probe":false,"stops_for_backups":false}},0]
[{"Reclaim":3},150]
