// Package shadow alters a table on one server by filling a shadow table and swapping the two.
//
// The server converts the rows itself, with INSERT ... SELECT, so values change as they would in
// ALTER TABLE. The binlog supplies only the keys of changed rows, which are deleted from the shadow
// table and copied again. After a swap the same stream runs in the other direction and keeps the
// previous table current. A table whose changes cannot be followed is copied at once, while its
// writes are blocked. See docs/design/schema-changes.md.
//
// Cutover swaps the tables and moves the triggers and foreign keys. Only its methods Drain and Fill
// depend on how the shadow table gets its rows.
//
// Package onlineddl coordinates the shards.
package shadow

import (
	"cmp"
	"context"
	"crypto/sha256"
	"encoding/json"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/api/migrationv1"
	"github.com/pelorusdb/pelorus/internal/changes/marker"
	"github.com/pelorusdb/pelorus/internal/changes/tailer"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/applier"
	"github.com/pelorusdb/pelorus/internal/move/tabledef"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/reserved"
)

// Change derives names from the record of a schema change.
type Change struct{ *migrationv1.SchemaChange }

// The two definitions of a table. A helper table is named after the definition that it has.
const oldSide, newSide = "old", "new"

// droppedSide names a staging table just before it is dropped.
const droppedSide = "dropped"

// helperName matches the name of a helper table and captures the ID of its change.
var helperName = regexp.MustCompile(`^` + reserved.HelperTablePrefix + `([0-9a-f]{8})_(?:old|new)$`)

func (c Change) helper(side string) string {
	return reserved.HelperTablePrefix + c.GetId() + "_" + side
}

// ClientDatabase returns the name by which clients and vschemas know the database.
func (c Change) ClientDatabase() string { return cmp.Or(c.GetDatabaseName(), c.GetKeyspace()) }

// Forward reports whether the table has its old definition, so that rows flow into the new one.
func (c Change) Forward() bool { return c.GetGeneration() <= 1 || c.GetGeneration()%2 == 1 }

// sides returns the definition that serves and the one that receives rows.
func (c Change) sides() (serving, receiving string) {
	if c.Forward() {
		return oldSide, newSide
	}
	return newSide, oldSide
}

// Target returns the name of the helper table that receives rows.
func (c Change) Target() string {
	_, receiving := c.sides()
	return c.helper(receiving)
}

// receivingNames returns the names that some columns of the serving definition have in the other
// one. A name is empty if that lacks the column.
func (c Change) receivingNames(names []string) []string {
	if c.Moves() { // both definitions are equal, and the record pairs no columns
		return names
	}
	out := make([]string, len(names))
	for _, pair := range c.GetColumns() {
		from, to := pair.GetOldName(), pair.GetNewName()
		if !c.Forward() {
			from, to = to, from
		}
		for i, name := range names {
			if strings.EqualFold(name, from) {
				out[i] = to
			}
		}
	}
	return out
}

func (c Change) qualified(table string) string {
	return value.Ident(c.GetDatabase()) + "." + value.Ident(table)
}

// tag returns the comment that marks the change's own statements in the binlog.
func (c Change) tag() string { return marker.ChangeComment + c.GetId() + " */ " }

// isOwnStatement reports whether the change has issued a statement from the tailer. Only the start
// counts, because a client can put the tag anywhere else.
func (c Change) isOwnStatement(text string) bool {
	if strings.HasPrefix(text, marker.SwapComment) {
		_, text, _ = strings.Cut(text, " */ ")
	}
	return strings.HasPrefix(text, c.tag())
}

// streamPrefix starts the IDs of the change's rows in move.StreamTable. move.ParseStreamID rejects
// these IDs, so the cleanup of movements leaves them alone.
func (c Change) streamPrefix() string { return "schema change " + c.GetId() + "/" }

func (c Change) streamID(generation uint32) string {
	return c.streamPrefix() + strconv.FormatUint(uint64(generation), 10)
}

// StreamID returns the ID of the current generation's row in move.StreamTable.
func (c Change) StreamID() string { return c.streamID(max(1, c.GetGeneration())) }

// Phase is the activity of a stream.
type Phase string

// The phases, in order.
const (
	// Standby only watches for conflicting DDL. It belongs to instant and blocking changes.
	Standby Phase = "standby"
	Copy    Phase = "copy"
	// Index builds the indexes that the copy of a large table has deferred.
	Index Phase = "index"
	// Verify looks for missing and different rows, and VerifyExtra for rows that the source lacks.
	Verify      Phase = "verify"
	VerifyExtra Phase = "verify_extra"
	// Stage copies the target into the staging table, for a merged binlog. Most swaps need none.
	Stage Phase = "stage"
	Ready Phase = "ready"
)

// Progress is the state of a stream. It is stored as JSON in move.StreamTable.
type Progress struct {
	Phase Phase `json:"phase"`
	// LastKey is the last key that the phase has processed. Its literals need not be UTF-8.
	LastKey [][]byte `json:"last_key,omitempty"`
	// Rows counts the rows that the phase has processed.
	Rows uint64 `json:"rows,omitempty"`
	// Request is the latest SchemaChange.request that the stream has acted on.
	Request uint32 `json:"request,omitempty"`
	// Staged is true once the phase Stage has ended. The stream then keeps the staging table
	// current.
	Staged bool `json:"staged,omitempty"`
	// Digest identifies the table's definition before the first cutover.
	Digest string `json:"digest,omitempty"`
	// Deferred is the result of deferred.Indexes for the target, until the phase Index has ended.
	Deferred string `json:"deferred,omitempty"`
	// PendingXA is passed to tailer.Config.
	PendingXA tailer.PendingXA `json:"pending_xa,omitempty"`
}

func (p Progress) lastKey() (key move.Key) {
	for _, literal := range p.LastKey {
		key = append(key, string(literal))
	}
	return key
}

// advance records that rows up to key were processed. A nil key starts the next phase.
func (p *Progress) advance(key move.Key, rows uint64, next Phase) {
	p.LastKey, p.Rows = nil, p.Rows+rows
	if key == nil {
		p.enter(next)
	}
	for _, literal := range key {
		p.LastKey = append(p.LastKey, []byte(literal))
	}
}

func (p *Progress) enter(phase Phase) {
	p.Phase, p.LastKey = phase, nil
	if phase != Ready && phase != Index { // these show the rows of the phase before
		p.Rows = 0
	}
}

func (p Progress) encode() string {
	text, _ := json.Marshal(p) // cannot fail
	return string(text)
}

func parseProgress(text string) (p Progress, _ error) {
	if err := json.Unmarshal([]byte(text), &p); err != nil {
		return p, fmt.Errorf("parse the progress of a schema change: %w", err)
	}
	return p, nil
}

// ReadProgress returns the saved progress of the current stream, or applier.ErrNoStream.
func ReadProgress(ctx context.Context, conn *client.Conn, c Change) (Progress, error) {
	_, rows, err := conn.QueryAll(ctx, move.ReadStreamSQL(c.StreamID()))
	if err != nil {
		return Progress{}, fmt.Errorf("read the progress of %s: %w", c.GetWorkflow(), err)
	}
	if len(rows) != 1 {
		return Progress{}, applier.ErrNoStream
	}
	return parseProgress(rows[0][2].String())
}

func showCreate(ctx context.Context, conn *client.Conn, c Change, table string) (string, error) {
	_, rows, err := conn.QueryAll(ctx, "SHOW CREATE TABLE "+c.qualified(table))
	if err != nil {
		return "", fmt.Errorf("read the definition of table %s: %w", table, err)
	}
	return rows[0][1].String(), nil
}

func readDefinition(ctx context.Context, conn *client.Conn, c Change, table string) (*ddl.Definition, error) {
	text, err := showCreate(ctx, conn, c, table)
	if err != nil {
		return nil, err
	}
	d, err := ddl.ParseDefinition(text)
	if err != nil {
		return nil, err
	}
	return d, tabledef.CheckForeignKeys(ctx, conn, c.GetDatabase(), table, d)
}

// Digest identifies the current definition of the changed table.
func Digest(ctx context.Context, conn *client.Conn, c Change) (string, error) {
	text, err := showCreate(ctx, conn, c, c.GetTable())
	return fmt.Sprintf("%.8x", sha256.Sum256([]byte(tabledef.StripCounter(text)))), err
}
