package autoinc

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"math"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/retry"
)

// This file has the protocol of release 0.3, in which a counter is a row on the first shard and
// each batch commits, and the switch from it. Delete it together with upgrade.CachedCounters.

const (
	// sealPrefix starts the value of a legacy record that a new one has replaced. Release 0.3
	// cannot use such a record, because its UPDATE reads the number as an exhausted counter. It
	// cannot revoke or delete it either, because it is neither a lease nor just a number.
	sealPrefix = "18446744073709551615:"
	// legacyInterval is how often a counter in use is compared with all shards, whose agents do not
	// report their values yet.
	legacyInterval = time.Second
	legacyAttempts = 20
)

var errSealed = errors.New("the counter has moved to its new record")

// legacyState is a gateway's state of a legacy counter.
type legacyState struct {
	sealed       bool
	layout, term uint64    // at the last comparison
	compareAt    time.Time // of the next one; zero if it must succeed before values are generated
}

// legacyRecord is a counter's row. Its value is "N" if shared, "N OWNER" if a gateway of release
// 0.3 has leased it for floorTime, "N OWNER!" if that lease cannot be renewed, and sealPrefix + "N"
// if sealed. N is the highest value that may have been used.
type legacyRecord struct {
	server Server
	name   string // SQL literal
}

// legacyKeyspaceID belongs to the first shard.
func legacyKeyspaceID() []byte { return make([]byte, 8) }

func (t *Table) legacy() legacyRecord {
	return legacyRecord{t.Servers.Records(legacyKeyspaceID()), t.legacyNameSQL()}
}

func (t *Table) legacyNameSQL() string { return fmt.Sprintf("'counter %x'", digest(t.DBName, t.Name)) }

// reserveLegacy is like Table.reserve. It returns errSealed if that must be used instead.
func (c *counter) reserveLegacy(ctx context.Context, t *Table, q Request) (uint64, error) {
	r := t.legacy()
	waited := false
	for range legacyAttempts {
		if q.Count > 0 {
			highest, err := c.compareLegacy(ctx, t, waited)
			if err != nil {
				return 0, err
			}
			q.Above = max(q.Above, highest)
		}
		before, ok, err := r.add(ctx, q, t.Max)
		if ok || err != nil {
			return before, err
		}

		// The update has changed no row. The record's value shows why.
		text, err := r.read(ctx)
		if err != nil {
			return 0, err
		}
		current, shared := sharedValue(text)
		switch {
		case strings.HasPrefix(text, sealPrefix):
			// Another gateway or an agent has seen the new cluster version first.
			c.legacy.sealed = true
			return 0, errSealed
		case shared && (current >= t.Max || q.apply(current) == current):
			// The counter is exhausted, or already past q.Above.
			return current, nil
		case shared:
			// A lease has ended between the two statements. Try again.
		case text == "" && q.Count == 0:
			// A table that gets only explicit values needs no record, so no value is above the
			// floor. Whichever gateway creates one later starts from the shards' values.
			return math.MaxUint64, nil
		case text == "":
			err = t.createLegacy(ctx)
		default:
			// The record is leased, or new. The shards may receive values while this waits.
			err = r.revoke(ctx)
			waited = true
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, errContended
}

// compareLegacy returns the highest value on the shards if a comparison is due, and otherwise 0.
func (c *counter) compareLegacy(ctx context.Context, t *Table, due bool) (highest uint64, err error) {
	now := time.Now()
	// A failover under durability "none" can lose updates of the record.
	due = due || t.Term != c.legacy.term
	periodic := now.After(c.legacy.compareAt) && now.After(c.compareAt)
	switch {
	// At first use, and after rows have moved, the record may be far behind the rows.
	case c.legacy.compareAt.IsZero() || t.Layout > c.legacy.layout:
		highest, err = t.highest(ctx, t.Servers.Shards())
		if err != nil {
			return 0, err
		}
	case due || periodic:
		highest = c.compare(ctx, t, t.Servers.Shards())
	default:
		return 0, nil
	}
	// A statement can have an older view than the one before it.
	c.legacy.layout = max(c.legacy.layout, t.Layout)
	c.legacy.term = t.Term
	c.legacy.compareAt = time.Now().Add(legacyInterval)
	return highest, nil
}

// createLegacy adds the record, starting from the shards' values.
func (t *Table) createLegacy(ctx context.Context) error {
	highest, err := t.highest(ctx, t.Servers.Shards())
	if err != nil {
		return err
	}
	// It starts as a revoked lease, which makes its first user wait. Gateways that saw no record
	// skip Advance for floorTime.
	return t.legacy().insert(ctx, fmt.Sprint(highest, " ", rand.Text(), "!"))
}

// sharedValue returns the number in a record's value. ok is false if the record is missing, leased
// or sealed.
func sharedValue(text string) (n uint64, ok bool) {
	n, err := strconv.ParseUint(text, 10, 64)
	return n, err == nil
}

// read returns the value, or "" if there is no row.
func (r legacyRecord) read(ctx context.Context) (string, error) {
	res, err := r.server(ctx, "SELECT value FROM "+View+" WHERE name = "+r.name)
	return res.Value, err
}

// insert adds the record unless another gateway has done so.
func (r legacyRecord) insert(ctx context.Context, text string) error {
	_, err := r.server(ctx, "INSERT IGNORE INTO "+View+" (name, value) VALUES ("+r.name+", "+value.String(text)+")")
	return err
}

func (r legacyRecord) update(ctx context.Context, to, condition string) (Result, error) {
	return r.server(ctx, "UPDATE "+View+" SET value = "+to+" WHERE name = "+r.name+" AND "+condition)
}

// swap replaces the value if it is still from.
func (r legacyRecord) swap(ctx context.Context, from, to string) error {
	_, err := r.update(ctx, value.String(to), "value = "+value.String(from))
	return err
}

// revoke ends the current lease, if any. The unused values of the lease are skipped.
func (r legacyRecord) revoke(ctx context.Context) error {
	// The mark makes the owner's next renewal fail.
	if _, err := r.update(ctx, "CONCAT(value, '!')", "value LIKE '% %' AND value NOT LIKE '%!'"); err != nil {
		return err
	}
	text, err := r.read(ctx)
	if err != nil {
		return err
	}
	if !strings.HasSuffix(text, "!") { // the lease was returned, or another gateway has ended it
		return nil
	}
	// The owner allocates from memory until the lease expires. Its values would still be unique,
	// but lower than ones that were generated before them.
	if err := retry.Sleep(ctx, floorWait); err != nil {
		return err
	}
	// If the swap changes nothing, another gateway has done the same.
	number, _, _ := strings.Cut(text, " ")
	return r.swap(ctx, text, number)
}

// add applies q to a shared record and returns the value before q.Count was added. ok is false if
// the record is missing, leased, sealed or unchanged.
func (r legacyRecord) add(ctx context.Context, q Request, limit uint64) (before uint64, ok bool, err error) {
	// LAST_INSERT_ID(x) returns the old value in the OK packet, so one statement both reads and
	// writes. DECIMAL arithmetic cannot overflow.
	to := fmt.Sprintf("CAST(LAST_INSERT_ID(GREATEST(CAST(value AS UNSIGNED), CAST(%d AS UNSIGNED))) AS DECIMAL(30))",
		q.Above)
	if q.Count > 0 { // this is Request.apply in SQL
		to = fmt.Sprintf("(FLOOR(GREATEST(%s + %[2]d.000000 - %[3]d, 0) / %[2]d) + %[4]d) * %[2]d + %[3]d - 1",
			to, q.Increment, q.Offset, q.Count)
	}
	// IF keeps the server from converting a leased value, which is not a number.
	res, err := r.update(ctx, fmt.Sprintf("CAST(LEAST(%s, %d) AS DECIMAL(30))", to, limit),
		fmt.Sprintf("IF(value LIKE '%% %%', FALSE, CAST(value AS UNSIGNED) < %d)", limit))
	return res.InsertID, res.Affected == 1, err
}

// reset deletes the record unless it is in use. It returns errSealed for a sealed one.
func (r legacyRecord) reset(ctx context.Context) error {
	if err := r.revoke(ctx); err != nil {
		return err
	}
	text, err := r.read(ctx)
	if err != nil {
		return err
	}
	if strings.HasPrefix(text, sealPrefix) {
		return errSealed
	}
	if _, shared := sharedValue(text); !shared { // there is no record, or it was leased again
		return nil
	}
	// The record is deleted only if it has not changed during this wait.
	if err := retry.Sleep(ctx, floorWait); err != nil {
		return err
	}
	_, err = r.server(ctx, "DELETE FROM "+View+" WHERE name = "+r.name+" AND value = "+value.String(text))
	return err
}

// seal ends the use of the record, also by gateways that do not know the new cluster version. It
// returns the highest value that they may have generated.
func (r legacyRecord) seal(ctx context.Context) (uint64, error) {
	for range legacyAttempts {
		text, err := r.read(ctx)
		if err != nil {
			return 0, err
		}
		if number, sealed := strings.CutPrefix(text, sealPrefix); sealed {
			generated, _ := sharedValue(number)
			if generated == 0 {
				return 0, nil
			}
			// As in revoke, the owner of a lease may still be allocating from memory.
			return generated, retry.Sleep(ctx, floorWait)
		}
		if text == "" {
			// An old gateway would otherwise create a second counter.
			err = r.insert(ctx, sealPrefix+"0")
		} else {
			// The statement does not name the old value, which a busy counter would have left.
			_, err = r.update(ctx, "CONCAT('"+sealPrefix+"', SUBSTRING_INDEX(value, ' ', 1))",
				"value NOT LIKE '"+sealPrefix+"%'")
		}
		if err != nil {
			return 0, err
		}
	}
	return 0, errContended
}

// forget removes the result of seal from the record once the new one has it. It would otherwise
// apply to a later table with the same name.
func (r legacyRecord) forget(ctx context.Context, generated uint64) error {
	if generated == 0 {
		return nil
	}
	return r.swap(ctx, fmt.Sprint(sealPrefix, generated), sealPrefix+"0")
}
