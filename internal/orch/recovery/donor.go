package recovery

import (
	"cmp"
	"errors"
	"fmt"
	"slices"

	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/base/fact"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/mysql/gtid"
	"github.com/pelorusdb/pelorus/internal/topo/durability"
)

// ErrDonorBusy means that the donor is serving another clone. Both flavors serve one at a time.
var ErrDonorBusy = errors.New("the donor is serving another clone")

// FromBackup is the donor that selects the shard's newest backup. It equals backup.Donor.
const FromBackup = "backup"

// ChooseDonor selects the tablet to clone from. A replica is eligible if it replicates from the
// primary and has no errant transactions. Tablets in the same cell and tablets that serve few reads
// are preferred, and the primary is the last resort. A requested donor must pass the same checks.
// The primary's status must be newer than the others'.
//
// If the best donor is busy, ChooseDonor returns it together with an error that wraps ErrDonorBusy.
func ChooseDonor(s Shard, alias, requested string) (string, error) {
	donor, err := s.bestDonor(alias, requested)
	if other := s.recipientOf(donor, alias); err == nil && other != "" && donor != FromBackup {
		err = fmt.Errorf("%w: %s is sending its data to %s", ErrDonorBusy, donor, other)
	}
	return donor, err
}

// recipientOf returns a tablet other than except that is receiving a clone from donor, or "".
func (s Shard) recipientOf(donor, except string) string {
	for _, alias := range s.aliases() {
		c := s.Tablets[alias].Status.GetClone()
		if alias != except && c.GetDonor() == donor && c.GetPhase() == tabletv1.ClonePhase_CLONE_PHASE_RECEIVING {
			return alias
		}
	}
	return ""
}

func (s Shard) bestDonor(alias, requested string) (string, error) {
	if alias == s.Record.GetPrimary() {
		return "", errcode.Refused(
			"cannot replace the data of %s: it is the primary of %s", alias, s.Path())
	}
	if _, ok := s.Tablets[alias]; !ok {
		return "", errcode.Refused("tablet %s is not in shard %s", alias, s.Path())
	}
	if requested == FromBackup {
		return requested, nil
	}
	if requested != "" {
		if _, ok := s.Tablets[requested]; !ok || requested == alias {
			return "", errcode.Refused("donor %s must be another tablet of shard %s",
				requested, s.Path())
		}
		return requested, s.checkDonor(requested, alias)
	}
	var eligible []string
	var reasons []error
	for _, other := range s.aliases() {
		if other == alias {
			continue
		}
		if err := s.checkDonor(other, alias); err != nil {
			reasons = append(reasons, err)
			continue
		}
		eligible = append(eligible, other)
	}
	if len(eligible) == 0 {
		return "", fmt.Errorf("no donor is available for %s: %w", alias, errors.Join(reasons...))
	}
	cell := s.Tablets[alias].Record.GetCell()
	return slices.MinFunc(eligible, func(a, b string) int {
		return cmp.Or(cmp.Compare(s.donorCost(a, cell), s.donorCost(b, cell)), cmp.Compare(a, b))
	}), nil
}

// donorCost ranks a donor. Idle tablets in the given cell have the lowest cost.
func (s Shard) donorCost(alias, cell string) int {
	t := s.Tablets[alias].Record
	cost := 2
	switch t.GetType() {
	case topov1.TabletType_TABLET_TYPE_SPARE, topov1.TabletType_TABLET_TYPE_DRAINED:
		cost = 0
	case topov1.TabletType_TABLET_TYPE_RDONLY:
		cost = 1
	}
	if s.recipientOf(alias, "") != "" {
		cost += 3
	}
	if t.GetCell() != cell {
		cost += 4
	}
	if alias == s.Record.GetPrimary() {
		cost += 8
	}
	if s.Tablets[alias].applierStalled() { // the clone may need binlogs that the primary has purged
		cost += 16
	}
	return cost
}

// checkDonor returns an error if the tablet alias cannot be the donor for the tablet to.
func (s Shard) checkDonor(alias, to string) error {
	t, primary := s.Tablets[alias], s.Tablets[s.Record.GetPrimary()]
	if typ := t.Record.GetType(); typ == topov1.TabletType_TABLET_TYPE_RESTORE ||
		typ == topov1.TabletType_TABLET_TYPE_BACKUP {
		return errcode.Refused("%s is of type %s", alias, TypeName(typ))
	}
	if err := require(t.Responding(), "the server of "+alias+" responds", t); err != nil {
		return err
	}
	if err := s.sameSeries(alias, to); err != nil {
		return err
	}
	// The remaining checks compare a replica with the primary.
	if alias == s.Record.GetPrimary() {
		return nil
	}
	// A clone would inherit the divergence, and below, the errant transactions.
	if u := t.diverged(nil); u.known() {
		return errcode.Refused("%s cannot be a donor: %s", alias, u.cause)
	}
	if err := require(t.replicating(primary.Record), alias+" replicates from the primary", t); err != nil {
		return err
	}
	errant, err := t.Executed().Subtract(primary.Executed())
	if err != nil {
		return errcode.Wrap(errcode.EvidenceMissing, err, "whether "+alias+" has errant transactions")
	}
	if !errant.Empty() {
		return errcode.Refused("%s has errant transactions: %s", alias, errant)
	}
	return nil
}

// sameSeries rejects a clone across release series. A physical copy is readable only within the
// series that wrote it.
func (s Shard) sameSeries(from, to string) error {
	a, b := s.Tablets[from].version(), s.Tablets[to].version()
	if a == nil || b == nil {
		return errcode.New(errcode.EvidenceMissing,
			fmt.Sprintf("whether the servers of %s and %s run the same release series", from, to))
	}
	va, vb := a.Version(), b.Version()
	if a.Name() != b.Name() || va.Major != vb.Major || va.Minor != vb.Minor {
		return errcode.Refused("%s (%s) and %s (%s) do not run the same release series",
			from, a, to, b)
	}
	return nil
}

// CheckOutOfService returns an error if a replica cannot be taken out of service for a clone now.
// That is the case if it is the only one that sends the semi-sync ACKs that commits need. It is
// also the case if no other semi-sync replica responds, because CheckDiscardData would then fail.
// That second condition does not apply while commits are blocked: the clone is what unblocks them.
func CheckOutOfService(s Shard, alias string) error {
	primary := s.Tablets[s.Record.GetPrimary()]
	// Without semi-sync, no commit depends on this replica. The primary's own setting counts too,
	// because it can stay enabled when the policy would not enable it.
	if !durability.SemiSync(s.Keyspace, s.records(), s.Record.GetPrimary()) && !CommitsWait(s.Keyspace,
		primary.Status) {
		return nil
	}
	acks := func(other string) bool { return s.Tablets[other].receiving(primary.Record).IsTrue() }
	ackers := durability.Ackers(s.Keyspace, s.records(), s.Record.GetPrimary())
	others := slices.DeleteFunc(slices.Clone(ackers), func(other string) bool { return other == alias })
	// A replica that is not sending ACKs now blocks no further commit by leaving.
	needed := slices.Contains(ackers, alias) && acks(alias) && !slices.ContainsFunc(others, acks)
	responds := func(other string) bool { return s.Tablets[other].Responding().IsTrue() }
	mayDiscardLater := len(others) == 0 || slices.ContainsFunc(others, responds) || s.starved()
	if !needed && mayDiscardLater {
		return nil
	}
	return errcode.Refused(
		"no other semi-sync replica of %s is available, so commits would block until %s is cloned; "+
			"repair or add a replica first, or use --force", s.Path(), alias)
}

// CommitsWait reports whether commits on a primary may be waiting for semi-sync ACKs, according to
// its status. Under an unspecified durability policy, semi-sync stays enabled even when too few
// replicas remain for the policy to enable it.
func CommitsWait(keyspace *topov1.Keyspace, primary *tabletv1.FullStatus) bool {
	if keyspace.GetDurability() == topov1.Durability_DURABILITY_NONE {
		return false
	}
	ss := primary.GetSemiSync()
	// An unreported setting counts as enabled.
	return ss == nil || fact.And(truth(ss.Available), truth(ss.SourceEnabled)) != fact.False
}

// CheckDiscardData returns an error if a tablet's data must not be discarded yet. The tablet may
// have acknowledged commits that otherwise exist only on the primary. The check passes once another
// semi-sync replica has them too, or if there is no other such replica. It always fails without the
// primary's status.
//
// It also passes if the primary has suspended writes, because no other replica can then confirm
// anything. The tablet keeps its old data until it replicates, and its restore record prevents a
// failover to a server that lacks those commits.
func CheckDiscardData(s Shard, alias string) error {
	if s.suspended() {
		return nil
	}
	t, primary := s.Tablets[alias], s.Tablets[s.Record.GetPrimary()]
	if err := require(WritableInTerm(primary.Status, s.Record.GetTerm()),
		"the primary "+s.Record.GetPrimary()+" is writable in the shard's current term", primary); err != nil {
		return err
	}
	received := t.receivedFrom(primary)
	// A server that is down cannot report what it has acknowledged, but that is no more than the
	// primary had when the tablet left service. A dry run has no restore record yet.
	if server := t.Status.GetServer(); server != nil && truth(server.Running) == fact.False {
		restore := t.Record.GetRestore()
		if restore != nil && !durability.Restoring(t.Record) {
			return nil // its type sent no ACKs
		}
		received = primary.Executed()
		if restore.GetPosition() != "" {
			received = primary.position(restore.Position)
		}
	}
	if !received.Known() {
		return errcode.New(errcode.EvidenceMissing, "which transactions "+alias+" has received")
	}
	others := durability.Ackers(s.Keyspace, s.records(), s.Record.GetPrimary())
	others = slices.DeleteFunc(others, func(other string) bool { return other == alias })
	for _, other := range others {
		o := s.Tablets[other]
		if covers(o.receivedFrom(primary), received).IsTrue() || covers(o.Executed(), received).IsTrue() {
			return nil
		}
		// On MariaDB, received can include errant transactions, which no other replica will ever
		// have.
		if fact.And(o.receiving(primary.Record), covers(o.receivedFrom(primary), primary.Executed())).IsTrue() {
			return nil
		}
	}
	// No other replica could ever confirm, so waiting would prevent the clone for good.
	if len(others) == 0 {
		return nil
	}
	return errcode.New(errcode.EvidenceMissing,
		fmt.Sprintf("whether another replica of %s has all transactions that %s has received", s.Path(), alias))
}

// receivedFrom returns the transactions that t has received from the primary, excluding errant
// ones.
func (t Tablet) receivedFrom(primary Tablet) gtid.Position {
	var received gtid.Position
	if r := t.Status.GetReplication(); r != nil {
		received = t.position(r.Received)
	}
	if t.gtidFlavor() == gtid.MariaDB {
		if received.Known() {
			return received
		}
		// MariaDB discards its unapplied relay log on restart.
		return t.Executed()
	}
	mine, ok := received.Set()
	if !ok {
		if mine, ok = t.Executed().Set(); !ok {
			return gtid.Position{}
		}
	}
	theirs, ok := primary.Executed().Set()
	if !ok {
		return gtid.Position{}
	}
	return gtid.FromSet(mine.Intersect(theirs))
}
