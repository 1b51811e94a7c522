# The resolvers' caches did not expire when the clocks jumped.
{"seed":640,"nodes":2,"conditions":{"shares_machines":false,"hostile_network":false,"backups_in_cluster":false,"has_entry_point":true,"first_level":null},"reaches":["VisitorsFollowTheNodes"]}
[{"RebootAll":{"allow_interruption":false}},48]
[{"Idle":{"days":2}},0]
