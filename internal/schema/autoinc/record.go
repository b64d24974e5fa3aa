package autoinc

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

const (
	// namePrefix is followed by the digest of the table in the name of a record.
	namePrefix = "counter at "
	// noRecord is the result of Procedure for a counter that has no record.
	noRecord = "none"

	// maxAttempts is large, because an attempt fails only if another gateway has made progress.
	// Near the end of a column's range, all of them compete for each commit.
	maxAttempts = 1000
	// claimTimeout limits the comparison with the shards that precedes a claim.
	claimTimeout = 2 * time.Second
)

var errContended = errors.New("other gateways changed the counter during every attempt")

// digest identifies a table. It has a fixed length, and does not depend on any collation.
func digest(database, table string) []byte {
	sum := sha256.Sum256([]byte(database + "\x00" + table))
	return sum[:20]
}

// KeyspaceID returns the location of a table's counter: it is on the shard that has this ID.
func KeyspaceID(database, table string) []byte { return digest(database, table)[:8] }

func recordName(database, table string) string {
	return fmt.Sprintf("%s%x", namePrefix, digest(database, table))
}

// record is the durable part of a counter, a row of View. Its text is "MARK REVISION OWNER".
type record struct {
	// mark is the high-water mark: no greater value has been generated.
	mark uint64
	// revision makes every update change the row. Otherwise a server would neither log the update
	// nor wait for an ACK.
	revision uint64
	// owner is "GENERATION/ID" if the cache row with that owner has the counter's value, and
	// "GENERATION/" if none has. A counter only rises within one generation.
	owner string
}

// newRecord returns the first record of a generation.
func newRecord(mark uint64) record { return record{mark: mark, owner: rand.Text() + "/"} }

func (r record) String() string { return fmt.Sprint(r.mark, " ", r.revision, " ", r.owner) }

func generationOf(owner string) string {
	generation, _, _ := strings.Cut(owner, "/")
	return generation
}

// released returns the successor of r that has no owner and a mark of at least n.
func (r record) released(n uint64) record {
	return record{mark: max(r.mark, n), revision: r.revision + 1, owner: generationOf(r.owner) + "/"}
}

func parseRecord(text string) (record, error) {
	fields := strings.Split(text, " ")
	if len(fields) == 3 {
		mark, markErr := strconv.ParseUint(fields[0], 10, 64)
		revision, revisionErr := strconv.ParseUint(fields[1], 10, 64)
		if markErr == nil && revisionErr == nil {
			return record{mark: mark, revision: revision, owner: fields[2]}, nil
		}
	}
	return record{}, fmt.Errorf("the counter's record in %s is malformed", View)
}

// state is a counter as one call of Procedure has found it.
type state struct {
	exists  bool // if not, the other fields are zero
	applied bool // the call has applied its request
	record  record
	row     string // the owner of the server's cache row
	used    uint64 // that row's value before the request
}

// owned reports whether the server's cache row has the counter's value.
func (s state) owned() bool { return s.exists && s.row == s.record.owner }

// claimable reports whether the cache row may become the owner. The procedure has prepared it, but
// another session can have replaced it at the same time.
func (s state) claimable() bool {
	return generationOf(s.row) == generationOf(s.record.owner) && s.used >= s.record.mark
}

// last returns the highest value that may have been generated.
func (s state) last() uint64 {
	if s.owned() {
		return s.used
	}
	return s.record.mark
}

// parseState reads a result of Procedure: "APPLIED USED ROW RECORD", or noRecord.
func parseState(text string) (state, error) {
	if text == noRecord {
		return state{}, nil
	}
	fields := strings.SplitN(text, " ", 4)
	if len(fields) < 4 {
		return state{}, fmt.Errorf("%s returned an incomplete result", Procedure)
	}
	used, err := strconv.ParseUint(fields[1], 10, 64)
	if err != nil {
		return state{}, fmt.Errorf("%s returned no number", Procedure)
	}
	r, err := parseRecord(fields[3])
	return state{exists: true, applied: fields[0] == "1", record: r, row: fields[2], used: used}, err
}

// nextMark returns the mark for a counter that moves from used to after, which is at most largest.
// A restart or a failover skips the values between the counter and its mark.
func nextMark(used, after, largest uint64) uint64 {
	// One commit should cover many more requests like this one, even with a large increment.
	step := after - min(used, after)
	spare := max(1000, 64*min(step, 1<<10))
	// Explicit values that derive from a clock are far apart, but also large.
	spare = max(spare, after>>10)
	// A gap must not use up a narrow column. The last 255 values cost a commit each.
	return after + min(spare, (largest-after)>>8)
}

// exec runs a statement on the counter's shard.
func (t *Table) exec(ctx context.Context, sql string) (Result, error) {
	return t.Servers.Records(KeyspaceID(t.DBName, t.Name))(ctx, sql)
}

func (t *Table) nameSQL() string { return value.String(recordName(t.DBName, t.Name)) }

// call applies q to the cache if that stays within an acknowledged mark. acked is a record whose
// commit the caller has seen succeed, or zero.
func (t *Table) call(ctx context.Context, q Request, acked record) (state, error) {
	res, err := t.exec(ctx, fmt.Sprintf("CALL %s(%s, %d, %d, %d, %d, %d, %s, %d)", Procedure, t.nameSQL(),
		q.Above, q.Count, q.Increment, q.Offset, t.Max, value.String(acked.owner), acked.mark))
	if err != nil {
		return state{}, err
	}
	return parseState(res.Value)
}

// read returns the counter's state without changing it.
func (t *Table) read(ctx context.Context) (state, error) { return t.call(ctx, Request{}, record{}) }

// swap commits a record if the current one is still from.
func (t *Table) swap(ctx context.Context, from, to record) (bool, error) {
	if t.OwnShard != "" {
		res, err := t.exec(ctx, fmt.Sprintf("CALL %s(%s, %s, %s)", SwapProcedure, t.nameSQL(),
			value.String(from.String()), value.String(to.String())))
		return res.Value == "1", err
	}
	res, err := t.exec(ctx, "UPDATE "+View+" SET value = "+value.String(to.String())+
		" WHERE name = "+t.nameSQL()+" AND value = "+value.String(from.String()))
	return res.Affected == 1, err
}

// reserve applies q to the counter and returns the value before q.Count was added.
func (t *Table) reserve(ctx context.Context, q Request) (uint64, error) {
	var acked record
	var compared bool
	var highest uint64 // on the shards, once compared
	for range maxAttempts {
		s, err := t.call(ctx, q, acked)
		if err != nil {
			return 0, err
		}
		if s.applied {
			return max(s.used, q.Above), nil
		}
		// Without an owner, the next value will be above the mark and above the shards' values. A
		// claim that has begun goes on, or each explicit value would begin it again.
		if !s.owned() && q.Count == 0 && !compared {
			if !s.exists || q.Above <= s.record.mark {
				return s.record.mark, nil
			}
		}
		if !s.exists {
			if err := t.Create(ctx); err != nil {
				return 0, err
			}
			continue
		}

		if !s.owned() {
			// The mark can be behind the rows: a restore or a failover without semi-sync may have
			// lost its last commits. A shard that is down must not stop the inserts into others,
			// and its agent will report its value later.
			if !compared {
				limited, cancel := context.WithTimeout(ctx, claimTimeout)
				highest, _ = t.highest(limited, t.Servers.Shards())
				cancel()
				compared = true
			}
			// This must precede the claim, after which other gateways generate values too.
			if highest > s.record.mark {
				if _, err := t.swap(ctx, s.record, s.record.released(highest)); err != nil {
					return 0, err
				}
				continue
			}
			if !s.claimable() {
				continue
			}
		}

		// Raise the mark and, if necessary, claim the counter. Even a mark that is high enough is
		// committed again: it may be visible only because its wait for an ACK was interrupted.
		after := min(q.apply(s.used), t.Max)
		next := record{
			mark:     max(s.record.mark, nextMark(s.used, after, t.Max)),
			revision: s.record.revision + 1,
			owner:    s.row,
		}
		swapped, err := t.swap(ctx, s.record, next)
		if err != nil {
			return 0, err
		}
		if swapped {
			acked = next
		}
	}
	return 0, errContended
}

// Create adds the counter's record unless it exists. It needs all shards.
func (t *Table) Create(ctx context.Context) error {
	highest, err := t.highest(ctx, t.Servers.Shards())
	if err != nil {
		return err
	}
	_, err = t.exec(ctx, "INSERT IGNORE INTO "+View+" (name, value) VALUES ("+t.nameSQL()+", "+
		value.String(newRecord(highest).String())+")")
	return err
}

// DeleteSQL returns the statement that deletes those counters of the tables that a server has, for
// tables that are being dropped together with their database. It needs only the tables' names.
func DeleteSQL(tables []*Table) string {
	var names []string
	for _, t := range tables {
		names = append(names, t.nameSQL())
	}
	return "DELETE FROM " + View + " WHERE name IN (" + strings.Join(names, ", ") + ")"
}

// RecordsSQL selects the name and the text of each record on a server.
const RecordsSQL = "SELECT name, value FROM " + store + " WHERE " + isCounter + " ORDER BY name"

// MarkOf returns the high-water mark of a table's counter from the rows of RecordsSQL, by name. It
// returns 0 if they have no valid record for the table.
func MarkOf(records map[string]string, dbName, table string) uint64 {
	r, _ := parseRecord(records[recordName(dbName, table)])
	return r.mark
}
