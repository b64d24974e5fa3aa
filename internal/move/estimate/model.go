package estimate

// These constants are the whole cost model. Compare them with the large tier of `make bench` after
// a change to how rows are copied.
const (
	// orderedGrowth is the size of a copied clustered index relative to the original's.
	// interleavedGrowth applies to rows from several sources, which leave pages two-thirds full.
	orderedGrowth, interleavedGrowth = 1.1, 1.5
	// sortGrowth is the size of a server's sort files relative to the indexes that it builds.
	sortGrowth = 1.5
	// binlogShare is the size of rows in the binlog relative to their size in InnoDB.
	binlogShare = 0.8
	// maxRelayBytes is the relay log of a replica that is as far behind as a copy allows.
	maxRelayBytes = 512 << 20
	// entryBytes is the size of an entry in a global index and in the sorted runs of its build.
	// entryBinlogBytes is what both add to the binlog.
	entryBytes, entryBinlogBytes = 72, 52
	// NewIndexBytes is the size, for each row, of a secondary index that does not exist yet.
	NewIndexBytes = 32
	// restoredGrowth is the size of a restored server relative to its backup.
	restoredGrowth = 1.1

	// rowCost is the number of bytes that take as long to copy as the overhead of one row.
	rowCost = 100
	// assumedCopyRate is the Cost per second that one source reads, or that one disk's servers
	// write together. It and assumedEntryRate are those of two slow cores, because an estimate
	// that is too short is the worse surprise.
	assumedCopyRate = 10 << 20
	// assumedEntryRate is the number of global index entries that a build adds per second.
	assumedEntryRate = 35_000
	// assumedRestoreRate is the number of bytes per second that a restore writes to one disk.
	assumedRestoreRate = 100 << 20

	// MinMeasuredCost is the Cost below which a copy's duration is mostly that of its start.
	MinMeasuredCost = 32 << 20
	// tinyBytes is the need of a server up to which work is never refused.
	tinyBytes = 4 << 20
)

// Cost returns the amount of work in copying rows that have that many bytes together.
func Cost(rows, bytes uint64) float64 { return float64(bytes + rows*rowCost) }

// SortBytes returns the peak disk space for building secondary indexes of that many bytes.
func SortBytes(indexes uint64) uint64 { return indexes + scale(indexes, sortGrowth) }
