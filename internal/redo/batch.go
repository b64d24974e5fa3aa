package redo

import (
	"crypto/sha256"
	"fmt"
	"math"
	"regexp"
	"strings"
)

// Each transaction of a batched statement stores the position of the scan on its coordinator. The
// greatest position on any shard therefore says which batches are committed. See
// docs/design/batches.md.

const (
	// BatchTable is the name of the table of positions in the sidecar database.
	BatchTable = "batch"
	// ClosedEpoch is the epoch of a statement that has ended. No attempt can exceed it.
	ClosedEpoch = math.MaxInt64

	batchTable = "_pelorus." + BatchTable
	// keptBatchSeconds is how long the row of an ended statement stays. It keeps a workflow in a
	// restored topology from running again.
	keptBatchSeconds = 30 * 24 * 60 * 60
)

// BatchPosition is what one attempt of a batched statement writes.
type BatchPosition struct {
	// Workflow is the ID, which starts with the keyspace whose shards have the position.
	Workflow string
	// Epoch is greater in each attempt, and never 0.
	Epoch uint64
	// Progress is opaque, except that a later position is greater as a binary string.
	Progress []byte
}

// IsIn reports whether the shards of a keyspace can store the position.
func (b BatchPosition) IsIn(keyspace string) bool { return strings.HasPrefix(b.Workflow, keyspace+".") }

// job has 32 characters.
func (b BatchPosition) job() string { return fmt.Sprintf("%.16x", sha256.Sum256([]byte(b.Workflow))) }

// advanceBatch is the statement of a commit step.
const advanceBatch = "UPDATE " + batchTable + " SET progress = shards WHERE job = LEFT(id, 32) AND " +
	"epoch = CAST(SUBSTRING(id, 33) AS UNSIGNED) AND progress < shards; "

// Advance returns the call that stores a position in the open transaction. It fails with NoRecord
// unless the shard has the same epoch and an earlier position.
func (s Steps) Advance(b BatchPosition) string {
	return s.call("batch", fmt.Sprintf("%s%d", b.job(), b.Epoch), string(b.Progress))
}

// Store returns a statement with the effect of Steps.Advance, which changes nothing where that
// fails.
func (b BatchPosition) Store() string {
	return fmt.Sprintf("UPDATE "+batchTable+" SET progress = GREATEST(progress, %s) WHERE job = '%s' AND epoch = %d",
		hex(b.Progress), b.job(), b.Epoch)
}

const insertBatch = "INSERT INTO " + batchTable + " (job, epoch, progress, fenced_at) VALUES "

// Fence returns the statement after which no earlier attempt can commit on a shard. It waits for a
// commit in progress. Its semi-sync ACK also covers the position that Select then reads.
func (b BatchPosition) Fence() string {
	return fmt.Sprintf(insertBatch+"('%s', %d, '', UNIX_TIMESTAMP()) "+
		"ON DUPLICATE KEY UPDATE epoch = GREATEST(epoch, %[2]d), fenced_at = UNIX_TIMESTAMP()", b.job(), b.Epoch)
}

// Select returns a query for a shard's epoch and progress.
func (b BatchPosition) Select() string {
	return "SELECT epoch, progress FROM " + batchTable + " WHERE job = '" + b.job() + "'"
}

// DeleteOldBatches returns the statement that forgets the statements which have ended long ago.
func DeleteOldBatches() string {
	return fmt.Sprintf("DELETE FROM "+batchTable+" WHERE epoch = %d AND fenced_at < UNIX_TIMESTAMP() - %d",
		ClosedEpoch, keptBatchSeconds)
}

// ExportBatches returns the query that reads the positions of a shard which has stopped its writes.
// Each row is one value for ImportBatches. An open statement gets the epoch 0, because an attempt
// must not commit on a shard of which its successor may not know.
func ExportBatches() string {
	// Writes are stopped, so only the most recently ended statements are worth the time.
	const limit = 1000
	const tuple = "SELECT CONCAT('(0x', HEX(job), ',%d,x', QUOTE(HEX(progress)), ',', fenced_at, ')') FROM " +
		batchTable
	return fmt.Sprintf(tuple+" WHERE epoch < %d UNION ALL ("+tuple+" WHERE epoch = %d ORDER BY fenced_at DESC "+
		"LIMIT %d)", 0, ClosedEpoch, ClosedEpoch, ClosedEpoch, limit)
}

var exportedBatch = regexp.MustCompile(`^\(0x[0-9A-F]+,[0-9]+,x'[0-9A-F]*',[0-9]+\)$`)

// IsExportedBatch reports whether text, which a server has sent, is a row of ExportBatches.
func IsExportedBatch(text string) bool { return exportedBatch.MatchString(text) }

// ImportBatches returns the statement that merges at least one value of ExportBatches into a shard
// that does not serve yet. Each must have passed IsExportedBatch.
func ImportBatches(values []string) string {
	return fmt.Sprintf(insertBatch+"%s ON DUPLICATE KEY UPDATE epoch = IF(epoch = %d, epoch, VALUES(epoch)), "+
		"progress = GREATEST(progress, VALUES(progress))", strings.Join(values, ", "), ClosedEpoch)
}
