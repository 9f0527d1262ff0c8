// Command etcd is the etcd release that go.mod names, for the tests. Debian's and conda-forge's builds are too old.
package main

import (
	"os"

	"go.etcd.io/etcd/server/v3/etcdmain"
)

// etcdmain parses etcd's own flags and starts its embed package, so the tests start every version in the same way.
func main() {
	etcdmain.Main(os.Args)
}
