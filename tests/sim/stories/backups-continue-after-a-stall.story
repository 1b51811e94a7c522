# A leader that restarted its tasks within a term counted its turns from 1 again, so the holders rejected every backup.
{"seed":1,"nodes":3,"conditions":{"backups_in_cluster":true},"reaches":["TurnTakenAfterStall","ProposalOutlivedEpoch","VolumesRestored"]}
[{"Deploy":{"name":"wiki","replicas":1,"storage":"OwnVolume"}},60]
["BackUpAll",60]
["StallLeader",10]
[{"StallLeaderAfter":2},0]
["BackUpAll",60]
[{"Service":["wiki",{"Restore":null}]},60]
