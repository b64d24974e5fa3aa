package merge

import (
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/pelorusdb/pelorus/internal/api/changev1"
	"github.com/pelorusdb/pelorus/internal/base/testenv"
	"github.com/pelorusdb/pelorus/internal/changes/mergedlog/statement"
)

// simulation runs transactions on shards step by step, and merges them with arbitrary delays.
type simulation struct {
	rng *rand.Rand
	// trustsIdle is a fault: an empty queue counts as idle without a round. skew is the largest
	// error of a stamp.
	trustsIdle bool
	skew       int64

	now     int64
	logs    [][]logged
	running [][]func()
	all     []*simulated

	order order
	// received and passed count the commits of each log.
	received, passed []int
	rounds           int64
	targets          []map[int64]int
	owners           map[*commit]*simulated
	merged           []*simulated
}

type logged struct {
	commit commit
	owner  *simulated
}

type simulated struct {
	name string
	// branches counts those with rows.
	branches int
	// dependsOn has all that was visible on any shard when the stamp was taken. conflicts has all
	// that may have changed the same rows.
	dependsOn, conflicts []*simulated
}

func newSimulation(rng *rand.Rand) *simulation {
	shards := 2 + rng.IntN(3)
	s := &simulation{rng: rng, now: 1000, logs: make([][]logged, shards), passed: make([]int, shards)}
	s.order = order{ahead: map[string]uint32{}, behind: map[string]uint32{}}
	s.restart()
	return s
}

// restart keeps only what a checkpoint has.
func (s *simulation) restart() {
	s.order = order{
		groups: map[string]*group{}, saves: map[string]int{}, ahead: maps.Clone(s.order.ahead),
		behind: maps.Clone(s.order.behind), holds: func(string, []statement.Table) bool { return false },
	}
	s.received = slices.Clone(s.passed)
	s.owners = map[*commit]*simulated{}
	s.targets = nil
	for i := range s.logs {
		s.order.queues = append(s.order.queues, &queue{shard: fmt.Sprint(i)})
		s.targets = append(s.targets, map[int64]int{})
	}
}

func (s *simulation) visibleOn(shards ...int) (list []*simulated) {
	for _, shard := range shards {
		for _, l := range s.logs[shard] {
			if l.owner != nil && len(l.commit.chunks) > 0 {
				list = append(list, l.owner)
			}
		}
	}
	return list
}

// begin starts a transaction that has all its locks.
func (s *simulation) begin() {
	shards := s.rng.Perm(len(s.logs))
	t := &simulated{name: fmt.Sprint("T", s.now)}
	stamp := s.now + s.rng.Int64N(2*s.skew+1) - s.skew
	isStamped := s.rng.IntN(4) > 0
	if isStamped {
		t.dependsOn = s.visibleOn(shards...)
	} else {
		stamp = 0
	}
	if !isStamped || s.rng.IntN(2) == 0 {
		shards = shards[:1]
	} else {
		shards = shards[:2+s.rng.IntN(len(shards)-1)]
	}
	id := fmt.Sprintf("%012x-%d", stamp, s.now)
	log := func(shard int, hasRows bool, c commit) func() {
		if hasRows {
			c.chunks = []chunk{{}}
			t.branches++
			t.conflicts = append(t.conflicts, s.visibleOn(shard)...)
		}
		return func() { s.logs[shard] = append(s.logs[shard], logged{c, t}) }
	}
	if len(shards) == 1 {
		s.all = append(s.all, t)
		s.running = append(s.running, []func(){log(shards[0], true, commit{stamp: stamp})})
		return
	}

	count := new(uint32(len(shards)))
	isForeign, aborts := s.rng.IntN(4) == 0, s.rng.IntN(10) == 0
	participants := shards
	var saves, decision, commits []func()
	if !isForeign {
		participants = shards[1:]
		if !aborts {
			branch := &changev1.Branch{Transaction: &id, Decides: new(true), Count: count}
			decision = append(decision, log(shards[0], s.rng.IntN(8) > 0, commit{branch: branch}))
		}
		count = nil
	}
	for _, shard := range participants {
		saves = append(saves, log(shard, false, commit{saved: []string{id}}))
		branch := &changev1.Branch{Transaction: &id, Count: count}
		commits = append(commits, log(shard, !aborts && s.rng.IntN(8) > 0, commit{branch: branch}))
	}
	if t.branches > 0 {
		s.all = append(s.all, t)
	}
	s.running = append(s.running, slices.Concat(saves, decision, commits))
}

func (s *simulation) runStep() {
	if len(s.running) == 0 {
		return
	}
	i := s.rng.IntN(len(s.running))
	s.running[i][0]()
	if s.running[i] = s.running[i][1:]; len(s.running[i]) == 0 {
		s.running = slices.Delete(s.running, i, i+1)
	}
}

func (s *simulation) receive(shard int) {
	q := s.order.queues[shard]
	if s.received[shard] < len(s.logs[shard]) {
		l := s.logs[shard][s.received[shard]]
		l.commit.round = s.rounds
		s.owners[&l.commit] = l.owner
		s.order.add(q, &l.commit)
		s.received[shard]++
	}
	for round, position := range s.targets[shard] {
		if position <= s.received[shard] || s.trustsIdle {
			q.completeRound = max(q.completeRound, round)
		}
	}
}

func (s *simulation) round() {
	s.rounds++
	for shard, log := range s.logs {
		s.targets[shard][s.rounds] = len(log)
	}
}

// merge passes one commit if it can.
func (s *simulation) merge() (passed bool, _ error) {
	c := s.order.next()
	if c.head.commit == nil {
		return false, nil
	}
	t, branches := s.owners[c.head.commit], 0
	for _, b := range c.branches {
		branches += len(b.chunks)
	}
	s.order.pass(c)
	s.passed[slices.Index(s.order.queues, c.head.queue)]++
	if branches == 0 {
		return true, nil
	}
	if branches != t.branches || slices.Contains(s.merged, t) {
		return true, fmt.Errorf("%s appears with %d of its %d branches, or twice", t.name, branches, t.branches)
	}
	s.merged = append(s.merged, t)
	for _, earlier := range t.conflicts {
		if !slices.Contains(s.merged, earlier) {
			return true, fmt.Errorf("%s precedes %s, which may have changed its rows", t.name, earlier.name)
		}
	}
	for _, earlier := range t.dependsOn {
		if s.skew == 0 && !slices.Contains(s.merged, earlier) {
			return true, fmt.Errorf("%s precedes %s, which was visible before its stamp", t.name, earlier.name)
		}
	}
	return true, nil
}

func (s *simulation) run() error {
	for range 600 {
		s.now++
		switch n := s.rng.IntN(100); {
		case n < 8:
			s.begin()
		case n < 35:
			s.runStep()
		case n < 65:
			s.receive(s.rng.IntN(len(s.logs)))
		case n < 72:
			s.round()
		case n < 73:
			s.restart()
		default:
			if _, err := s.merge(); err != nil {
				return err
			}
		}
	}
	for len(s.running) > 0 {
		s.runStep()
	}
	for shard, log := range s.logs {
		for s.received[shard] < len(log) {
			s.receive(shard)
		}
	}
	s.round()
	for shard := range s.logs {
		s.receive(shard)
	}
	for passed, err := true, error(nil); passed; {
		if passed, err = s.merge(); err != nil {
			return err
		}
	}
	if len(s.merged) != len(s.all) {
		return fmt.Errorf("%d of %d transactions were merged; it waits for %s", len(s.merged), len(s.all),
			s.order.next().reason)
	}
	if len(s.order.groups)+len(s.order.saves)+len(s.order.ahead) > 0 {
		return errors.New("the order keeps state of finished transactions")
	}
	return nil
}

const simulations = 1000

func TestOrder(t *testing.T) {
	for i := range simulations {
		if err := newSimulation(testenv.Rand(t, i)).run(); err != nil {
			t.Fatalf("simulation %d: %v", i, err)
		}
	}
}

// Wrong clocks must neither stop the merge nor reorder the changes to a row.
func TestOrderWithSkewedStamps(t *testing.T) {
	for i := range simulations {
		s := newSimulation(testenv.Rand(t, i))
		s.skew = 500
		if err := s.run(); err != nil {
			t.Fatalf("simulation %d: %v", i, err)
		}
	}
}

func TestOrderNeedsRounds(t *testing.T) {
	for i := range simulations {
		s := newSimulation(testenv.Rand(t, i))
		s.trustsIdle = true
		if s.run() != nil {
			return
		}
	}
	t.Error("no simulation has noticed that a slow shard was taken for an idle one")
}

func TestReplayAfterLostLocksKeepsItsPlace(t *testing.T) {
	s := newSimulation(testenv.Rand(t))
	id := "000000000001-x"
	decision := &commit{chunks: []chunk{{}}, branch: &changev1.Branch{
		Transaction: &id, Decides: new(true), Count: new(uint32(2)),
	}}
	intruder := &commit{chunks: []chunk{{}}, stamp: 2}
	replay := &commit{chunks: []chunk{{}}, branch: &changev1.Branch{Transaction: &id, LostLocks: new(true)}}
	s.order.queues = s.order.queues[:2]
	s.order.add(s.order.queues[0], decision)
	s.order.add(s.order.queues[1], intruder)
	s.order.add(s.order.queues[1], replay)
	for i, want := range []*commit{intruder, decision, replay} {
		c := s.order.next()
		if c.head.commit != want {
			t.Fatalf("choice %d is %+v", i, c)
		}
		s.order.pass(c)
	}
}

func TestAbortedTransactionsAreForgotten(t *testing.T) {
	recent := fmt.Sprintf("%012x-b", abortedAge.Microseconds())
	o := order{behind: map[string]uint32{"000000000001-a": 1, recent: 1}, newest: abortedAge.Microseconds() + 2}
	o.forgetAborted()
	if !maps.Equal(o.behind, map[string]uint32{recent: 1}) {
		t.Errorf("%v remain", o.behind)
	}
}
