package evidence

import (
	"cmp"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/fact"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// SilentAfter is how long a receiver that calls itself running may get nothing before it counts as having lost its source:
// heartbeats come each 500 ms, so two are missing. Servers themselves take up to a minute to notice.
const SilentAfter = 1500 * time.Millisecond

// both makes a fact of two; it is unknown if either is.
func both[A, B, R any](a fact.Fact[A], b fact.Fact[B], fn func(A, B) R) fact.Fact[R] {
	return fact.Match(a, func(x A) fact.Fact[R] { return fact.Map(b, func(y B) R { return fn(x, y) }) }, fact.Missing[R])
}

// ReceiverFailure is what kind of trouble the receiver is in, by its error's number and text.
func (t *Tablet) ReceiverFailure() fact.Fact[flavor.Failure] {
	r := t.Status.Replication
	if n, known := r.LastIOErrno.Get(); known && n == 0 {
		return fact.Map(r.LastIOErrno, func(uint32) flavor.Failure { return flavor.NoFailure })
	}
	return both(r.LastIOErrno, r.LastIOError, flavor.ReceiverFailure)
}

// ApplierFailure is what kind of trouble the applier is in.
func (t *Tablet) ApplierFailure() fact.Fact[flavor.Failure] {
	return fact.Map(t.Status.Replication.LastSQLErrno, flavor.ApplierFailure)
}

// Follows says whether the server is set up to replicate from another tablet's server.
func (t *Tablet) Follows(source *Tablet) fact.Truth {
	r := t.Status.Replication
	return fact.And(fact.Holds(r.Configured), fact.Equal(r.SourceHost, source.Host), fact.Equal(r.SourcePort, source.Port))
}

// Sees says whether the receiver gets something from its source: transactions or heartbeats, not merely that it calls itself
// running, which it does for up to a minute after a silent death.
func (t *Tablet) Sees() fact.Truth {
	r := t.Status.Replication
	age := both(r.LastHeartbeatAt, t.Status.TakenAt, func(beat, taken time.Time) time.Duration { return taken.Sub(beat) })
	beat, fresh := fact.AtMost(age, SilentAfter), fact.AtMost(r.SilentFor, SilentAfter)
	if beat.IsFalse() && !fresh.IsFalse() {
		beat = fact.Unknown // while transactions come no heartbeat is sent: that it is old says nothing
	}
	return fact.And(fact.EqualTo(r.Receiver, "Yes"), fact.Or(fresh, beat))
}

// Lost says whether the receiver has lost its source: it is trying to connect again without having been turned away, or
// has given up for want of a connection, or gets nothing.
func (t *Tablet) Lost() fact.Truth {
	r, failure := t.Status.Replication, t.ReceiverFailure()
	gone := func(f flavor.Failure) bool { return f == flavor.Refused || f == flavor.Unreachable }
	return fact.Or(
		fact.And(fact.EqualTo(r.Receiver, "Connecting"), fact.Is(failure, func(f flavor.Failure) bool { return gone(f) || f == flavor.NoFailure })),
		fact.And(fact.EqualTo(r.Receiver, "No"), fact.Is(failure, gone)),
		fact.And(fact.EqualTo(r.Receiver, "Yes"), fact.Above(r.SilentFor, SilentAfter)),
	)
}

// Refused says whether the source's host answered the receiver that nobody listens there.
func (t *Tablet) Refused() fact.Truth {
	return fact.And(fact.EqualTo(t.Status.Replication.Receiver, "Connecting"), fact.EqualTo(t.ReceiverFailure(), flavor.Refused))
}

// Version is the server's version: as it reports it, or as it was registered if its agent is not heard.
func (t *Tablet) Version() fact.Fact[*flavor.Flavor] {
	version, name := t.Status.Server.Version, t.Status.Server.Flavor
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

// parsed is a fact of what a text says; a text that cannot be read is unknown.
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

// Position is the server's whole position.
func (t *Tablet) Position() fact.Fact[gtid.Position] {
	name, known := t.Status.Server.Flavor.Get()
	if !known || families[name] == gtid.NoFamily {
		return fact.Missing[gtid.Position](fact.NeverReported, "the server's family is not known")
	}
	return parsed(t.Status.Server.Executed, func(text string) (gtid.Position, error) { return gtid.Parse(families[name], text) })
}

// Errant is what this server has and the primary lacks although it did not come from it: empty if there is nothing. It is
// known only once the primary reports to have begun the reign of the term, because from then on it has all that it will
// ever have of earlier reigns; its own newer transactions, which the replica may have reported sooner, do not count.
func (t *Tablet) Errant(primary *Tablet, term fact.Fact[uint64]) fact.Fact[string] {
	if !fact.Equal(primary.Status.ReignTerm, term).IsTrue() {
		return fact.Missing[string](fact.NeverReported, "the primary has not reported to reign in this term")
	}
	mine, theirs := t.Position(), primary.Position()
	a, known := mine.Get()
	b, knownToo := theirs.Get()
	if !known || !knownToo {
		return both(mine, theirs, func(gtid.Position, gtid.Position) string { return "" })
	}
	diff, err := a.Subtract(b)
	id, numbered := primary.Status.Server.ServerID.Get()
	switch {
	case err != nil:
		return fact.Missing[string](fact.QueryFailed, err.Error())
	case a.Family() != gtid.MariaDB:
		return fact.Map(primary.Status.Server.ServerUUID, func(uuid string) string { return foreignSet(diff.Set(), uuid) })
	case !numbered:
		return fact.Map(primary.Status.Server.ServerID, func(uint32) string { return "" })
	}
	if runs := foreignRuns(diff.Runs(), id); runs != "" {
		return fact.Known(runs, mine.At(), mine.Source())
	}
	// The position is the newest transaction alone; one that was begun here before it may be the primary's, or nobody else's.
	begun := t.begun(a, id)
	if len(begun) == 0 {
		return fact.Known("", mine.At(), mine.Source())
	}
	return fact.Match(primary.Status.Server.BinlogState,
		func(state string) fact.Fact[string] {
			disowned := fact.And(t.Follows(primary), fact.EqualTo(t.ReceiverFailure(), flavor.Diverged))
			return unlisted(begun, state, mine, fact.Or(fact.Equal(t.Status.ReignTerm, term), disowned))
		},
		func(reason fact.Reason, why string) fact.Fact[string] {
			if !diff.Empty() || b.Contains(a).IsTrue() {
				return fact.Known("", mine.At(), mine.Source())
			}
			return fact.Missing[string](reason, why)
		})
}

// begun is the last transaction of each server but one that a server of MariaDB has, by its position and by the state of its binlog
// if that is known: agents of 0.1 do not report it, and their replicas are to be repaired all the same.
func (t *Tablet) begun(position gtid.Position, but uint32) []gtid.Triple {
	list, _ := position.Domains()
	if more, err := gtid.ParseTriples(t.Status.Server.BinlogState.OrElse("")); err == nil {
		list = append(slices.Clone(list), more...)
	}
	slices.SortFunc(list, func(x, y gtid.Triple) int {
		return cmp.Or(cmp.Compare(x.Domain, y.Domain), cmp.Compare(x.Server, y.Server), cmp.Compare(y.Seq, x.Seq))
	})
	list = slices.CompactFunc(list, func(x, y gtid.Triple) bool { return x.Domain == y.Domain && x.Server == y.Server })
	return slices.DeleteFunc(list, func(x gtid.Triple) bool { return x.Server == but })
}

// unlisted is what a server of MariaDB has beyond the state of the primary's binlog, although the primary's position is of a higher
// number: the end of a former primary's history that nobody else has got, or what was written on a replica that has gone on to replicate.
// Where the state does not tell of a server it is unknown, unless foreign says that this is no gap in the state: the replica had the first
// transaction of the present reign already, and since then only the primary begins any; or the primary has told it that their histories differ.
func unlisted(mine []gtid.Triple, state string, from fact.Fact[gtid.Position], foreign fact.Truth) fact.Fact[string] {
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
			return fact.Missing[string](fact.NeverReported, "the primary's binlog does not tell of server "+strconv.FormatUint(uint64(m.Server), 10))
		case listed[at].Seq < m.Seq:
			out = append(out, gtid.Run{Domain: m.Domain, Server: m.Server, First: listed[at].Seq + 1, Last: m.Seq}.String())
		}
	}
	return fact.Known(strings.Join(out, ","), from.At(), from.Source())
}

// foreignSet is the part of a set that a server did not begin itself, as text.
func foreignSet(set gtid.Set, uuid string) string {
	var out []string
	for _, line := range strings.Split(set.String(), ",") {
		if line = strings.TrimSpace(line); line != "" && !strings.HasPrefix(line, strings.ToLower(uuid)) {
			out = append(out, line)
		}
	}
	return strings.Join(out, ",")
}

// foreignRuns is those runs whose last transaction another server began, as text.
func foreignRuns(runs []gtid.Run, id uint32) string {
	var out []string
	for _, r := range runs {
		if r.Server != id {
			out = append(out, r.String())
		}
	}
	return strings.Join(out, ",")
}

// families are those of positions, by the flavor that a server reports.
var families = map[string]gtid.Family{"mysql": gtid.MySQL, "mariadb": gtid.MariaDB}
