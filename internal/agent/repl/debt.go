package repl

import (
	"context"
	"fmt"
	"strings"
	"time"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
)

// A replica of MariaDB throws away what it has received and not applied when it is restarted, or one of its threads is started while both are
// stopped. It may have acknowledged that, and be the only one that had it. So what it had received is remembered until it has that again. One of
// either family that begins anew with an empty data directory has lost everything.

// Debts remembers what a server had received, over restarts of everything.
type Debts interface {
	// Owed is what was given to Owe last, and the newest term at that time.
	Owed() (had string, term uint64)
	Owe(had string) error
	// Emptied says that what is owed was lost together with all other data.
	Emptied() bool
	// Start is when a server of somebody else's was started, as Started was told last; empty if it never was.
	Start() string
	Started(at string) error
}

// What is remembered is a position while the receiver is stopped: exactly that was received. lost stands for what nobody knows; before a position
// it says that this was all when the server began to receive anew, and that it gets more since. Nothing is remembered of a server that has
// lost nothing and receives.
const lost = "?"

// LosesData remembers, before a server gets an empty data directory or a copy of another's, that nobody knows what it had received.
func LosesData(d Debts) error { return d.Owe(lost) }

// boundTime is how long the source may take to say where it is: four round trips. Other operations on the server wait meanwhile.
const boundTime = 2 * time.Second

// Remember gives r the memory of what its server had received, and returns r. Without one nothing is remembered.
func (r *Repl) Remember(d Debts) *Repl {
	r.debts = d
	return r
}

func (r *Repl) owed() (had string, term uint64) {
	if r.debts == nil {
		return "", 0
	}
	return r.debts.Owed()
}

func (r *Repl) emptied() bool { return r.debts != nil && r.debts.Emptied() }

func (r *Repl) owe(had string) error {
	if r.debts == nil {
		return nil
	}
	return r.debts.Owe(had)
}

// Owed is what a server lacks of what it had received by its agent's memory, as a position up to which it must get; empty if it has all, and
// nil if nobody can tell.
func Owed(had string, has Progress) *string {
	bound, fetches := strings.CutPrefix(had, lost)
	switch {
	case had == lost, has.Received == nil && (had == "" || fetches):
		return nil
	case had == "", covers(has.Received, bound), covers(has.Applied, bound):
		return new(string)
	}
	return &bound
}

// ReportOwed adds to a status what its server lacks of what it had received.
func ReportOwed(d Debts, s *tabletv1.FullStatus) {
	had, _ := d.Owed()
	s.Replication.Emptied = new(d.Emptied())
	has := Progress{Received: s.Replication.Received, Applied: s.Replication.Applied}
	if s.Replication.Configured != nil && !s.Replication.GetConfigured() {
		has = Progress{Received: s.Server.Executed, Applied: s.Server.Executed}
	}
	if s.Replication.Owed = Owed(had, has); s.Replication.Owed == nil {
		s.Unknowns["replication.owed"] = "the server was restarted or has a new data directory, and does not know what it had received before"
	}
}

// parseBoth reads two positions of one family, whichever that is.
func parseBoth(a, b string) (x, y gtid.Position, ok bool) {
	for _, family := range []gtid.Family{gtid.MariaDB, gtid.MySQL} {
		x, err := gtid.Parse(family, a)
		y, cause := gtid.Parse(family, b)
		if err == nil && cause == nil {
			return x, y, true
		}
	}
	return x, y, false
}

// covers says whether a position certainly is as far as another one.
func covers(has *string, want string) bool {
	if has == nil {
		return false
	}
	mine, theirs, ok := parseBoth(*has, want)
	order := gtid.Compare(mine, theirs)
	return ok && (order == gtid.Equal || order == gtid.Ahead)
}

// account completes what a replica says whose receiver is stopped by what it had received before. If it lacks some of that it does not say
// what it has received.
func (r *Repl) account(p Progress) (Progress, error) {
	had, _ := r.owed()
	keeps := r.fl.Has(flavor.KeepsReceived)
	if keeps && had == "" {
		return p, nil
	}
	p.Owed = Owed(had, p)
	switch {
	case text(p.Owed) != "" || p.Owed == nil:
		p.Received, p.Incomplete = nil, true
		return p, nil
	case keeps:
		return p, r.owe("")
	case p.Received == nil: // it was restarted, and had applied everything
		p.Received = p.Applied
	}
	return p, r.owe(text(p.Received))
}

// discards says that the start of one thread throws away what the server is known to have received and not applied.
func (r *Repl) discards(rs flavor.ReplicaStatus) bool {
	return !r.fl.Has(flavor.KeepsReceived) && text(rs.Receiver) == "No" && text(rs.Applier) == "No" &&
		rs.Received != nil && !covers(rs.Applied, *rs.Received)
}

// forfeit remembers what a server had received, before it receives anew or throws that away; keeps says that it goes on with what it has received. From
// then on it gets more, which only the server knows of. While the receiver is held all is known already.
func (r *Repl) forfeit(rs flavor.ReplicaStatus, keeps, held bool) error {
	had, _ := r.owed()
	if r.fl.Has(flavor.KeepsReceived) || had == "" && keeps || had != "" && held {
		return nil
	}
	bound, fetches := strings.CutPrefix(had, lost)
	switch {
	case had == lost, rs.Received == nil && (had == "" || fetches): // it was restarted
		return r.owe(lost)
	case rs.Received != nil && (had == "" || covers(rs.Received, bound)):
		bound = *rs.Received
	}
	if keeps && !r.emptied() && covers(rs.Received, bound) || covers(rs.Applied, bound) {
		return r.owe("")
	}
	return r.owe(lost + bound)
}

// noticeStart looks whether somebody else has started the server since the last time. If it starts its replication by itself it is fetching again what it has
// thrown away, which does not show.
func (r *Repl) noticeStart(ctx context.Context, rs flavor.ReplicaStatus) error {
	if !r.foreign || r.debts == nil || r.fl.Has(flavor.KeepsReceived) {
		return nil
	}
	res, err := r.db.Query(ctx, r.fl.StartQuery())
	if err != nil {
		return fmt.Errorf("ask when the server was started: %w", err)
	}
	at := res.Text(0, 0)
	if at == r.debts.Start() {
		return nil
	}
	rs.Received = nil // what it says is what it has got since
	if err := r.forfeit(rs, false, false); err != nil {
		return err
	}
	return r.debts.Started(at)
}

// Settle looks whether a replica that follows has again what it had received before that was thrown away. After a restart nobody knows how much that
// was, but it can't have been more than its primary has now.
func (r *Repl) Settle(ctx context.Context, src Source) error {
	had, term := r.owed()
	if had == "" || src.HoldReceiver {
		return nil
	}
	// The first transaction of a later reign comes after all that counts of those before.
	if last, err := r.lastReign(ctx); err != nil {
		return err
	} else if last > term {
		return r.owe("")
	}
	bound, more := strings.TrimPrefix(had, lost), lost
	if bound == "" {
		// While nothing comes from the source it may be away, and everybody else would wait for its answer: a later look asks.
		rs, _, err := r.status(ctx)
		if err != nil || src.Aside || text(rs.Receiver) != "Yes" && !purged(rs) {
			return err
		}
		if text(rs.Receiver) == "No" { // it gets no more
			more = ""
		}
		asking, cancel := context.WithTimeout(ctx, boundTime)
		defer cancel()
		source, _ := r.open(src)
		defer source.Close()
		st, err := ReadState(asking, source, r.fl)
		at := st.Executed
		if r.fl.IsMariaDB() { // what it has executed and not logged, as before it was adopted, no replica ever gets
			at = st.BinlogPos
		}
		if err != nil || at == nil || *at == "" && src.Term > 1 { // a source with nothing has lost its data too
			return nil
		}
		bound = *at
	}
	has, err := r.progress(ctx)
	if err != nil {
		return err
	}
	switch {
	case covers(has.Received, bound) && (!r.emptied() || covers(has.Applied, bound)): // else a restart of MariaDB could lose nearly all again
		return r.owe("")
	case had == lost:
		return r.owe(more + bound)
	}
	return nil
}

// stranded says that a receiver is not to be tried again: it needs logs that are gone, and after each start nobody would know for a while what its server owes.
func (r *Repl) stranded(rs flavor.ReplicaStatus) bool {
	had, _ := r.owed()
	return had != "" && !strings.HasPrefix(had, lost) && rs.Received == nil && purged(rs)
}

func purged(rs flavor.ReplicaStatus) bool {
	return flavor.ReceiverFailure(num(rs.LastIOErrno), text(rs.LastIOError)) == flavor.Purged
}

// blank refuses a server that has lost its data and executed nothing since, unless the reign is the shard's first: it may have been chosen for what it had.
func (r *Repl) blank(ctx context.Context, term uint64) error {
	if had, _ := r.owed(); had == "" || term <= 1 {
		return nil
	}
	if st, err := r.state(ctx); err != nil || text(st.Executed) != "" {
		return err
	}
	return fmt.Errorf("the server has none of the shard's data. Let a tablet reign that has them (pelorus reparent emergency), or lose them (pelorus tablet start --lose-received): %w", ErrRefused)
}

// paid says whether the server has applied what it had received, which it must have before it reigns: others may not have it.
func (r *Repl) paid(ctx context.Context) error {
	had, _ := r.owed()
	bound := strings.TrimPrefix(had, lost)
	if bound == "" {
		return nil
	}
	st, err := r.state(ctx)
	if err != nil || covers(st.Executed, bound) {
		return err
	}
	return fmt.Errorf("the server was restarted before it had applied all that it had received, or has lost its data: it has %s, had received %s, and nobody else may have the rest. "+
		"Let a tablet reign that has it, such as the former primary (pelorus reparent emergency), or lose it (pelorus tablet start --lose-received): %w", text(st.Executed), bound, ErrRefused)
}

// owing returns the position of a server together with what it owes: a reign that ends there has acknowledged both.
func (r *Repl) owing(position string) string {
	had, _ := r.owed()
	bound := strings.TrimPrefix(had, lost)
	if bound == "" {
		return position
	}
	has, owed, ok := parseBoth(position, bound)
	if !ok {
		return position
	}
	all, err := has.Union(owed)
	if err != nil {
		return position
	}
	return all.String()
}
