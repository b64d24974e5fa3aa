package evidence

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// ReceiverIdleTimeout is how long a running receiver may get no data before it counts as having
// lost its source. Heartbeats arrive every 500 ms, so this is two missed heartbeats. The server
// itself takes up to a minute to notice.
const ReceiverIdleTimeout = 1500 * time.Millisecond

// both combines two facts. The result is unknown if either is unknown.
func both[A, B, R any](a fact.Fact[A], b fact.Fact[B], fn func(A, B) R) fact.Fact[R] {
	return fact.Match(a, func(x A) fact.Fact[R] { return fact.Map(b, func(y B) R { return fn(x, y) }) },
		fact.Missing[R])
}

// ReceiverFailure classifies the receiver's last error by its number and text.
func (t *Tablet) ReceiverFailure() fact.Fact[flavor.Failure] {
	r := t.Status.Replication
	// Without an error number, the text is irrelevant and need not be known.
	if n, known := r.LastIOErrno.Get(); known && n == 0 {
		return fact.Map(r.LastIOErrno, func(uint32) flavor.Failure { return flavor.NoFailure })
	}
	return both(r.LastIOErrno, r.LastIOError, flavor.ReceiverFailure)
}

// ApplierFailure classifies the applier's last error.
func (t *Tablet) ApplierFailure() fact.Fact[flavor.Failure] {
	return fact.Map(t.Status.Replication.LastSQLErrno, flavor.ApplierFailure)
}

// ReplicatesFrom reports whether the server is configured to replicate from source.
func (t *Tablet) ReplicatesFrom(source *Tablet) fact.Truth {
	r := t.Status.Replication
	return fact.And(fact.Holds(r.Configured), fact.Equal(r.SourceHost, source.Host),
		fact.Equal(r.SourcePort, source.Port))
}

// Receiving reports whether the receiver gets transactions or heartbeats from its source. The
// thread state is not sufficient, because it remains "Yes" for up to a minute after the source
// fails silently.
func (t *Tablet) Receiving() fact.Truth {
	r := t.Status.Replication
	// Both times come from the tablet's host, so clock skew between hosts does not matter.
	age := both(r.LastHeartbeatAt, t.Status.TakenAt, func(beat, taken time.Time) time.Duration {
		return taken.Sub(beat)
	})
	beat, fresh := fact.AtMost(age, ReceiverIdleTimeout), fact.AtMost(r.SilentFor, ReceiverIdleTimeout)
	if beat.IsFalse() && !fresh.IsFalse() {
		beat = fact.Unknown // a source sends no heartbeats while it sends transactions
	}
	return fact.And(fact.EqualTo(r.Receiver, "Yes"), fact.Or(fresh, beat))
}

// LostSource reports whether the receiver has lost its source. That is the case if it is
// reconnecting without having been denied access, has stopped with a connection error, or gets no
// data.
func (t *Tablet) LostSource() fact.Truth {
	r, failure := t.Status.Replication, t.ReceiverFailure()
	connectionLost := func(f flavor.Failure) bool { return f == flavor.Refused || f == flavor.Unreachable }
	return fact.Or(
		fact.And(fact.EqualTo(r.Receiver, "Connecting"),
			fact.Is(failure, func(f flavor.Failure) bool { return connectionLost(f) || f == flavor.NoFailure })),
		fact.And(fact.EqualTo(r.Receiver, "No"), fact.Is(failure, connectionLost)),
		fact.And(fact.EqualTo(r.Receiver, "Yes"), fact.Above(r.SilentFor, ReceiverIdleTimeout)),
	)
}

// SourceRefused reports whether the receiver's connection attempts fail with "connection refused".
func (t *Tablet) SourceRefused() fact.Truth {
	return fact.And(fact.EqualTo(t.Status.Replication.Receiver, "Connecting"),
		fact.EqualTo(t.ReceiverFailure(), flavor.Refused))
}

// Version returns the reported server version, or the version in the tablet record if the agent is
// unreachable.
func (t *Tablet) Version() fact.Fact[*flavor.Flavor] {
	version, name := t.Status.Server.Version, t.Status.Server.Flavor
	// The record may predate an upgrade, so it is used only if there is no current report.
	if reason, _, unknown := version.Why(); unknown && (reason == fact.Unreachable || reason == fact.Stale) {
		version, name = t.RecordVersion, t.RecordFlavor
	}
	text := both(version, name, func(version, name string) string {
		if name == "mariadb" && !strings.Contains(strings.ToLower(version), "mariadb") {
			version += "-MariaDB"
		}
		return version
	})
	return parsed(text, func(text string) (*flavor.Flavor, error) {
		fl, _, err := flavor.Detect(text)
		return fl, err
	})
}

// parsed parses a text fact. The result is unknown if parsing fails.
func parsed[T any](text fact.Fact[string], parse func(string) (T, error)) fact.Fact[T] {
	s, known := text.Get()
	if !known {
		reason, why, _ := text.Why()
		return fact.Missing[T](reason, why)
	}
	v, err := parse(s)
	if err != nil {
		return fact.Missing[T](fact.QueryFailed, err.Error())
	}
	return fact.Known(v, text.At(), text.Source())
}

// Position returns the server's executed GTID position.
func (t *Tablet) Position() fact.Fact[gtid.Position] {
	name, known := t.Status.Server.Flavor.Get()
	if !known || flavorsByName[name] == gtid.NoFlavor {
		return fact.Missing[gtid.Position](fact.NeverReported, "the server's flavor is unknown")
	}
	return parsed(t.Status.Server.Executed, func(text string) (gtid.Position, error) {
		return gtid.Parse(flavorsByName[name], text)
	})
}

// Errant returns the transactions that this server has, the primary lacks, and the primary did not
// originate, or "" if there are none. The primary's own transactions are excluded because the
// replica's report may be newer than the primary's.
//
// The result is unknown until the primary reports that it has started the given term. From then on
// it receives no more transactions from earlier terms.
func (t *Tablet) Errant(primary *Tablet, term fact.Fact[uint64]) fact.Fact[string] {
	if !fact.Equal(primary.Status.PrimaryTerm, term).IsTrue() {
		return fact.Missing[string](fact.NeverReported, "the primary has not reported that it started this term")
	}
	mine, theirs := t.Position(), primary.Position()
	a, known := mine.Get()
	b, knownToo := theirs.Get()
	if !known || !knownToo {
		return both(mine, theirs, func(gtid.Position, gtid.Position) string { return "" })
	}
	diff, err := a.Subtract(b)
	id, idKnown := primary.Status.Server.ServerID.Get()
	switch {
	case err != nil:
		return fact.Missing[string](fact.QueryFailed, err.Error())
	case a.Flavor() != gtid.MariaDB:
		return fact.Map(primary.Status.Server.ServerUUID, func(uuid string) string {
			return foreignSet(diff.Set(), uuid)
		})
	case !idKnown:
		return fact.Map(primary.Status.Server.ServerID, func(uint32) string { return "" })
	}
	if runs := foreignRuns(diff.Runs(), id); runs != "" {
		return fact.Known(runs, mine.At(), mine.Source())
	}
	// A MariaDB position shows only the latest transaction. An earlier one that originated here may
	// or may not exist on the primary.
	last := t.lastGTIDsByServer(a, id)
	if len(last) == 0 {
		return fact.Known("", mine.At(), mine.Source())
	}
	return fact.Match(primary.Status.Server.BinlogState,
		func(state string) fact.Fact[string] {
			rejected := fact.And(t.ReplicatesFrom(primary), fact.Or(fact.EqualTo(t.ReceiverFailure(), flavor.Diverged),
				fact.EqualTo(t.ReceiverFailure(), flavor.Purged), fact.EqualTo(t.ApplierFailure(), flavor.Diverged)))
			return missingFromBinlogState(last, state, mine, fact.Or(fact.Equal(t.Status.PrimaryTerm, term), rejected))
		},
		func(reason fact.Reason, why string) fact.Fact[string] {
			if !diff.Empty() || b.Contains(a).IsTrue() {
				return fact.Known("", mine.At(), mine.Source())
			}
			return fact.Missing[string](reason, why)
		})
}

// lastGTIDsByServer returns, for a MariaDB server, the last GTID from each originating server other
// than exclude. It uses the position and, if known, gtid_binlog_state.
func (t *Tablet) lastGTIDsByServer(position gtid.Position, exclude uint32) []gtid.Triple {
	list, _ := position.Domains()
	if more, err := gtid.ParseTriples(t.Status.Server.BinlogState.OrElse("")); err == nil {
		list = append(slices.Clone(list), more...)
	}
	// Each server's highest sequence number sorts first, which is the entry that CompactFunc keeps.
	slices.SortFunc(list, func(x, y gtid.Triple) int {
		return cmp.Or(cmp.Compare(x.Domain, y.Domain), cmp.Compare(x.Server, y.Server), cmp.Compare(y.Seq, x.Seq))
	})
	list = slices.CompactFunc(list, func(x, y gtid.Triple) bool { return x.Domain == y.Domain && x.Server == y.Server })
	return slices.DeleteFunc(list, func(x gtid.Triple) bool { return x.Server == exclude })
}

// missingFromBinlogState returns the GTIDs of a MariaDB server that are beyond the primary's
// gtid_binlog_state, even though the primary's position has a higher sequence number. These are the
// unreplicated last transactions of a former primary, or writes on a replica that then continued to
// replicate.
//
// If the state has no entry for an originating server, it may just be incomplete, so the result is
// unknown unless foreign is true. The caller sets foreign if the replica already has the first
// transaction of the current term, after which only the primary originates transactions. It also
// sets it if replication from the primary has stopped for good, so that only a clone can help.
func missingFromBinlogState(
	mine []gtid.Triple, state string, from fact.Fact[gtid.Position], foreign fact.Truth,
) fact.Fact[string] {
	listed, err := gtid.ParseTriples(state)
	if err != nil {
		return fact.Missing[string](fact.QueryFailed, err.Error())
	}
	var out []string
	for _, m := range mine {
		at := slices.IndexFunc(listed, func(l gtid.Triple) bool { return l.Domain == m.Domain && l.Server == m.Server })
		switch {
		case at < 0 && foreign == fact.True:
			out = append(out, gtid.Run{Domain: m.Domain, Server: m.Server, First: m.Seq, Last: m.Seq}.String())
		case at < 0:
			return fact.Missing[string](fact.NeverReported,
				"the primary's binlog state has no entry for server "+strconv.FormatUint(uint64(m.Server), 10))
		case listed[at].Seq < m.Seq:
			out = append(out,
				gtid.Run{Domain: m.Domain, Server: m.Server, First: listed[at].Seq + 1, Last: m.Seq}.String())
		}
	}
	return fact.Known(strings.Join(out, ","), from.At(), from.Source())
}

// foreignSet formats the part of set that did not originate on the server with the given UUID.
func foreignSet(set gtid.Set, uuid string) string {
	var out []string
	for line := range strings.SplitSeq(set.String(), ",") {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, strings.ToLower(uuid)) {
			out = append(out, line)
		}
	}
	return strings.Join(out, ",")
}

// foreignRuns formats the runs whose last transaction did not originate on the server with the
// given ID.
func foreignRuns(runs []gtid.Run, id uint32) string {
	var out []string
	for _, r := range runs {
		if r.Server != id {
			out = append(out, r.String())
		}
	}
	return strings.Join(out, ",")
}

// flavorsByName maps the flavor name in a status to the GTID flavor.
var flavorsByName = map[string]gtid.Flavor{"mysql": gtid.MySQL, "mariadb": gtid.MariaDB}
