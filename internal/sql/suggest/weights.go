package suggest

// This file has every number by which the search compares placements.

// Cost is the work of the servers for one call in autocommit mode, as docs/guides/capacity.md
// counts it. RoundTrips counts only those that follow one another.
type Cost struct{ Statements, Commits, RoundTrips float64 }

func (c *Cost) add(times float64, other Cost) {
	c.Statements += times * other.Statements
	c.Commits += times * other.Commits
	c.RoundTrips += times * other.RoundTrips
}

// weight converts a cost to statements. A commit needs a flush and an ACK, and every replica
// repeats it. A round trip uses no capacity of its own, but the client and its locks wait for it.
func (c Cost) weight() float64 { return c.Statements + 2*c.Commits + 0.5*c.RoundTrips }

// Assumptions about what no plan shows.
const (
	// minShards is the least number of shards for which costs are estimated. A key outlasts many
	// reshards, and on two shards a scatter costs no more than a read of an index.
	minShards = 8
	// fewShards is the number that a list of values or the keys of a small join select.
	fewShards = 3
	// coldShare is the part of the searches by a unique global key that wait for the index. For
	// the others, the gateway remembers the shard.
	coldShare = 0.25
)

// step is a part of a statement's execution.
type step uint8

const (
	shardStatement step = iota // one shard runs a statement, beside other shards
	roundTrip
	commit
	transaction // BEGIN and COMMIT on one shard
	counter     // a value for AUTO_INCREMENT
	indexRead
	indexEntry   // the claim of an entry in a global index, which commits by itself
	uniqueCheck  // the read of a value's other entries
	parentLock   // a transaction on the parent's shard, with the lock and its proof
	participant  // each further shard of an atomic commit, without its write
	atomicCommit // the round trips that it takes more than a plain commit
)

// cost returns what a step adds. TestOneRowCosts and TestTwelveOperations in package gateway
// measure the sums.
func (s step) cost() Cost {
	return [...]Cost{
		shardStatement: {Statements: 1},
		roundTrip:      {RoundTrips: 1},
		commit:         {Commits: 1},
		transaction:    {Statements: 2},
		counter:        {Statements: 1, RoundTrips: 1},
		indexRead:      {Statements: 1, RoundTrips: 1},
		indexEntry:     {Statements: 1, Commits: 1},
		uniqueCheck:    {Statements: 1},
		parentLock:     {Statements: 5},
		participant:    {Statements: 5, Commits: 2},
		atomicCommit:   {RoundTrips: 4},
	}[s]
}

// Risks of a placement that no plan shows. table.usage converts them to statements.
const (
	// For each call of a table, a risk of 1 costs this many statements. That of a sharding key
	// equals a scatter, because one overloaded shard wastes the others. That of a foreign key is
	// lower, because its observed checks are counted already.
	keyRiskWeight, remoteRiskWeight = minShards - 1, 1

	// A key with n different values costs skewCost/n, because the shards get unequal parts.
	skewCost, maxSkewCost = 4.0, 0.5
	// All rows whose key is NULL are on one shard.
	nullableCost = 0.1
	// A unique key without the sharding column needs the space of a global index.
	indexCost = 0.02
	// remoteCost is for the child of a foreign key between large tables that spans shards.
	remoteCost = 0.3
	// inertCost is for a table with stored code that gateways run, one statement at a time.
	inertCost = 0.6
	// tieCost orders the columns that are otherwise equal.
	tieCost = 0.001
	// minUsage stands for the calls of an empty and unused table, whose keys would all be equal.
	minUsage = 0.001
)

// Savings that justify a further statement in the proposal, in statements for each call.
const (
	// A small table must save this for each call of the busiest table that it is used with.
	// Sharding is the cheaper way, because it stays right when the table grows or is written more.
	followCost, referenceCost = 0.1, 0.15
	// A global index must save this for each call of its table.
	minIndexGain = 0.07
)

// Penalties. Each outweighs those that follow, and any amount of work.
const (
	// faultPenalty is for an object that would not work, and for a move that would be refused.
	faultPenalty = 1e9
	// unmetPenalty is for a table that the user has named, and that stays as it is.
	unmetPenalty = 1e4
	// refusalPenalty is for an observed query that would fail, however rare it is.
	refusalPenalty = 1e3
	// largePenalty is for a large table that stays unsharded.
	largePenalty = 10
)
