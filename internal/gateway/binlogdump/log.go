// Package binlogdump presents a keyspace's merged binlog to replicas and other consumers, as the
// binlog of one server. It reads the stored events from the control node that writes them, and adds
// what a server generates for each dump. See docs/design/merged-binlog.md.
//
// The formats are those in "Replication Protocol" of MySQL's source documentation, and in the
// chapter of the same name in MariaDB's.
package binlogdump

import (
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
)

// Log identifies the merged binlog of a keyspace. It is immutable.
type Log struct {
	Keyspace string
	Record   *topov1.MergedBinlog
}

// Choose returns the log that a session means. enabled has the cluster's logs by keyspace, and
// keyspace is that of the session's database, or "". The error has the code NoBinlog,
// AmbiguousBinlog or PrivilegeNeeded. The user has at least one of grant.Replication on the log.
func Choose(enabled map[string]*topov1.MergedBinlog, keyspace string, grants grant.Set) (Log, error) {
	candidates := slices.Sorted(maps.Keys(enabled))
	switch {
	case keyspace != "" && enabled[keyspace] == nil:
		return Log{}, errcode.New(errcode.NoBinlog, "keyspace "+keyspace)
	case keyspace != "":
		candidates = []string{keyspace}
	case len(candidates) == 0:
		return Log{}, errcode.New(errcode.NoBinlog, "the cluster")
	}
	// A consumer may monitor all keyspaces, and still read only one.
	for _, privilege := range []grant.Privilege{grant.ReplicationSlave, grant.ReplicationClient} {
		isDenied := func(name string) bool { return !grants.On(name, "").Has(privilege) }
		allowed := slices.DeleteFunc(slices.Clone(candidates), isDenied)
		if len(allowed) > 1 {
			return Log{}, errcode.New(errcode.AmbiguousBinlog, strings.Join(allowed, ", "))
		}
		if len(allowed) == 1 {
			return Log{Keyspace: allowed[0], Record: enabled[allowed[0]]}, nil
		}
	}
	return Log{}, errcode.New(errcode.PrivilegeNeeded, grant.Replication.String())
}

// GTIDSet returns MySQL's notation for the first transactions of the log.
func (l Log) GTIDSet(transactions uint64) string {
	switch transactions {
	case 0:
		return ""
	case 1:
		return l.Record.GetUuid() + ":1"
	}
	return fmt.Sprintf("%s:1-%d", l.Record.GetUuid(), transactions)
}

// GTIDPosition returns MariaDB's notation for the first transactions of the log.
func (l Log) GTIDPosition(transactions uint64) string {
	if transactions == 0 {
		return ""
	}
	return fmt.Sprintf("%d-%d-%d", l.Record.GetDomainId(), l.Record.GetServerId(), transactions)
}
