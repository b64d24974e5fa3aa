package gateway

import "github.com/pelorusdb/pelorus/test/harness/tally"

// pathLimit returns the most round trips and commits that may follow one another when an operation
// has its highest cost. They do not depend on the number of shards.
func (op oneRowOperation) pathLimit(form clientForm) tally.Path {
	limit := map[string]struct{ autocommitTrips, transactionTrips, commits int }{
		"read by sharding key":      {1, 2, 0},
		"insert by sharding key":    {1, 2, 1},
		"update by sharding key":    {1, 2, 1},
		"delete by sharding key":    {1, 2, 1},
		"upsert by sharding key":    {1, 2, 1},
		"insert with a sequence":    {1, 2, 1},
		"read of a reference table": {1, 2, 0},

		"insert with AUTO_INCREMENT":                     {2, 3, 1},
		"insert of an explicit ID":                       {2, 3, 1},
		"insert with a unique email":                     {3, 3, 2},
		"insert with a UUID primary key":                 {3, 3, 2},
		"insert with a non-unique global index":          {3, 3, 2},
		"insert with a generated global primary key":     {4, 4, 2},
		"insert with AUTO_INCREMENT and two unique keys": {4, 4, 2},

		"read by primary key":    {1, 2, 0},
		"update by primary key":  {1, 2, 1},
		"delete by primary key":  {1, 2, 1},
		"read by unique email":   {1, 2, 0},
		"update by unique email": {1, 2, 1},
		"delete by unique email": {1, 2, 1},

		"cold read by primary key":    {2, 3, 0},
		"cold update by primary key":  {2, 3, 1},
		"cold delete by primary key":  {2, 3, 1},
		"cold read by unique email":   {2, 3, 0},
		"cold update by unique email": {2, 3, 1},
		"cold delete by unique email": {2, 3, 1},

		"read by global index":        {3, 4, 0},
		"update by global index":      {5, 7, 1},
		"delete by global index":      {5, 7, 1},
		"upsert of a new email":       {5, 5, 2},
		"upsert of an existing email": {6, 6, 1},

		"insert with a parent on another shard": {5, 5, 1},
		"update that keeps the parent":          {1, 2, 1},

		"delete that cascades to another shard": {9, 9, 3},
		"insert with a lookup vindex":           {6, 6, 3},
		"update of a reference table":           {8, 8, 3},
		"transaction on two shards":             {0, 7, 3},

		"update by primary key after locking the row": {0, 3, 1},
	}[op.name]
	if form.transaction {
		return tally.Path{RoundTrips: limit.transactionTrips, Commits: limit.commits}
	}
	return tally.Path{RoundTrips: limit.autocommitTrips, Commits: limit.commits}
}
