package etcd

import (
	"crypto/rand"
	"strconv"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/pelorusdb/pelorus/internal/topo"
)

const (
	// maxFlatOps is the default of etcd's --max-txn-ops.
	maxFlatOps = 128
	// groupSize is the size of a nested transaction. etcd applies its limit to the sum of the sizes
	// along each path of nesting, so it accepts 64 groups of 64, which is topo.MaxTxnOps.
	groupSize = 64
)

// nest divides a large transaction into nested ones, which etcd commits at a single revision.
//
// Each group has only some of the comparisons, and a group whose comparisons fail would not keep
// the others from writing. Its else branch therefore updates a key that does not exist. etcd
// evaluates all comparisons and validates the chosen branches before it writes anything, so it then
// rejects the whole request with rpctypes.ErrKeyNotFound.
func (s *Store) nest(ifs []clientv3.Cmp, thens []clientv3.Op) []clientv3.Op {
	absent := s.prefix + topo.MetaPrefix + rand.Text()
	var groups []clientv3.Op
	for len(ifs) > 0 || len(thens) > 0 {
		groupIfs := ifs[:min(len(ifs), groupSize)]
		groupThens := thens[:min(len(thens), groupSize)]
		// etcd refuses a request that names a key in the branches of two groups.
		reject := clientv3.OpPut(absent+strconv.Itoa(len(groups)), "", clientv3.WithIgnoreValue())
		groups = append(groups, clientv3.OpTxn(groupIfs, groupThens, []clientv3.Op{reject}))
		ifs = ifs[len(groupIfs):]
		thens = thens[len(groupThens):]
	}
	return groups
}
