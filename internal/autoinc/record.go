package autoinc

import (
	"context"
	"crypto/sha256"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/retry"
)

const (
	// Store is the table of the counters.
	Store = flavor.Sidecar + ".meta"
	// IsCounter is the SQL condition that selects the counters in Store.
	IsCounter = "name LIKE 'counter %'"
	// View gives gateways access to the counters, but not to the other rows of Store.
	View = flavor.Sidecar + ".counters"
	// ViewDefinition is the part of View's definition that follows CREATE and its options.
	ViewDefinition = "VIEW " + View + " AS SELECT name, value FROM " + Store + " WHERE " + IsCounter +
		" WITH CHECK OPTION"

	// leaseTime is how long a gateway relies on a record without reading it again.
	leaseTime = 50 * time.Millisecond
	// leaseWait outlasts a lease even if clock rates differ.
	leaseWait = leaseTime + leaseTime/10
)

// Result is a server's response.
type Result struct {
	Value              string // the first column of the first row; empty if NULL or absent
	Affected, InsertID uint64
}

// Server runs an autocommit statement on a primary. It may repeat one whose outcome is unknown.
type Server func(ctx context.Context, sql string) (Result, error)

// record is a counter's row. Its value is "N" if shared, "N OWNER" if leased, and "N OWNER!" if the
// lease cannot be renewed. N is the highest value that may have been used.
type record struct {
	server Server
	name   string // SQL literal
}

func recordOf(server Server, database, table string) record {
	// A digest has a fixed length, and does not depend on the collation of the name column.
	sum := sha256.Sum256([]byte(database + "\x00" + table))
	return record{server, fmt.Sprintf("'counter %x'", sum[:20])}
}

// sharedValue returns the number in a record's value. ok is false if the record is missing or
// leased.
func sharedValue(text string) (n uint64, ok bool) {
	n, err := strconv.ParseUint(text, 10, 64)
	return n, err == nil
}

// read returns the value, or "" if there is no row.
func (r record) read(ctx context.Context) (string, error) {
	res, err := r.server(ctx, "SELECT value FROM "+View+" WHERE name = "+r.name)
	return res.Value, err
}

func (r record) update(ctx context.Context, to, condition string) (Result, error) {
	return r.server(ctx, "UPDATE "+View+" SET value = "+to+" WHERE name = "+r.name+" AND "+condition)
}

// swap replaces the value if it is still from.
func (r record) swap(ctx context.Context, from, to string) (bool, error) {
	res, err := r.update(ctx, value.String(to), "value = "+value.String(from))
	return res.Affected == 1, err
}

// revoke ends the current lease, if any. The unused values of the lease are skipped.
func (r record) revoke(ctx context.Context) error {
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
	if err := retry.Sleep(ctx, leaseWait); err != nil {
		return err
	}
	// If the swap fails, another gateway has done the same.
	number, _, _ := strings.Cut(text, " ")
	_, err = r.swap(ctx, text, number)
	return err
}

// add applies q to a shared record and returns the value before q.Count was added. ok is false if
// the record is missing, leased or unchanged.
func (r record) add(ctx context.Context, q Request, limit uint64) (before uint64, ok bool, err error) {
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

// Reset makes a table's counter start again from the AUTO_INCREMENT values of its shards. first is
// the keyspace's first shard. A counter that is in use is kept, because its latest values may not
// have reached the shards yet.
func Reset(ctx context.Context, first Server, database, table string) error {
	r := recordOf(first, database, table)
	text, err := r.read(ctx)
	if err != nil {
		return err
	}
	if leased := strings.Contains(text, " "); leased {
		if err := r.revoke(ctx); err != nil {
			return err
		}
		text, err = r.read(ctx)
		if err != nil {
			return err
		}
	}
	if _, shared := sharedValue(text); !shared { // there is no record, or it was leased again
		return nil
	}
	// The record is deleted only if it has not changed during this wait.
	if err := retry.Sleep(ctx, leaseWait); err != nil {
		return err
	}
	_, err = first(ctx, "DELETE FROM "+View+" WHERE name = "+r.name+" AND value = "+value.String(text))
	return err
}
