package plan

// SizeRequest selects the sharded tables whose statistics a statement reads. A server has only
// those of its own shard.
type SizeRequest struct {
	Databases []string
	Pattern   string // for LIKE, in ASCII; empty selects all tables
	Counters  bool   // TableSize.AutoIncrement is needed
	// InRows is true if the session puts the sizes in the rows of SHOW TABLE STATUS. Otherwise it
	// plans the statement again, with Env.Sizes.
	InRows bool
}

// TableSize has the statistics of a sharded table over all its shards. Lengths are in bytes.
type TableSize struct {
	Rows, DataLength, IndexLength, DataFree uint64
	AutoIncrement                           uint64 // the next value; 0 without such a column
}

// TableSizes has the answer to a SizeRequest, by database and table.
type TableSizes map[string]map[string]TableSize

// Column returns the value for a column of information_schema.TABLES, whose name is in upper case.
// ok is false if the value of any one server is right.
func (s TableSize) Column(name string) (_ uint64, ok bool) {
	switch name {
	case "TABLE_ROWS":
		return s.Rows, true
	case "AVG_ROW_LENGTH":
		if s.Rows == 0 {
			return 0, true
		}
		return s.DataLength / s.Rows, true
	case "DATA_LENGTH":
		return s.DataLength, true
	case "INDEX_LENGTH":
		return s.IndexLength, true
	case "DATA_FREE":
		return s.DataFree, true
	case "AUTO_INCREMENT":
		return s.AutoIncrement, s.AutoIncrement != 0
	}
	return 0, false
}
