# A pool waited for an operator although its provider had reclaimed the machines.
{"seed":60,"nodes":1,"conditions":{},"reaches":["LostMachinesAreReplaced"]}
[{"Pool":3},75]
[{"Deploy":{"name":"flex","replicas":1,"storage":"SharedVolume"}},0]
[{"Reclaim":4},92]
