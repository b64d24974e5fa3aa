package txresolver

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"iter"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/pelorusdb/pelorus/internal/agent/dba"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/newrows"
	"github.com/pelorusdb/pelorus/internal/topo/credentials"
)

// record is the content of a redo record.
type record struct {
	txnID, database string
	// manifest is nil if the record has no parts. It then has the statements itself.
	manifest *redo.Manifest
	inline   []redo.Statement
}

// parseRecord reads a row of redo.SelectRecord. With an error, it returns a record without
// statements.
func parseRecord(txnID string, row []string) (_ *record, err error) {
	rec := &record{txnID: txnID, database: row[0]}
	rec.manifest, err = redo.UnpackManifest(row[2])
	if err == nil && rec.manifest == nil {
		rec.inline, err = redo.Unpack([]byte(row[2]))
	}
	if err != nil {
		rec.manifest = nil
	}
	return rec, err
}

// statements iterates over the statements of a record. Their Database is empty if it is the
// record's. An error ends the sequence. It keeps one part and one statement in memory.
func (r *Resolver) statements(
	ctx context.Context, login credentials.Login, rec *record,
) iter.Seq2[redo.Statement, error] {
	if rec.manifest == nil {
		return listed(rec.inline)
	}
	return func(yield func(redo.Statement, error) bool) {
		stream := bufio.NewReader(&partReader{manifest: rec.manifest, fetch: func(seq int) ([]byte, error) {
			return r.readPart(ctx, login, rec.txnID, seq)
		}})
		for {
			st, err := redo.ReadStatement(stream)
			if errors.Is(err, io.EOF) {
				return
			}
			if st.Database == rec.database {
				st.Database = ""
			}
			if !yield(st, err) || err != nil {
				return
			}
		}
	}
}

func listed(statements []redo.Statement) iter.Seq2[redo.Statement, error] {
	return func(yield func(redo.Statement, error) bool) {
		for _, st := range statements {
			if !yield(st, nil) {
				return
			}
		}
	}
}

// readPart returns the content of a part, or nil if it does not exist.
func (r *Resolver) readPart(ctx context.Context, login credentials.Login, txnID string, seq int) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, 2*localTimeout)
	defer cancel()
	// The replay's own account cannot read the redo table.
	c, err := dial(ctx, r.cfg.Network, r.cfg.Addr, login, time.Second)
	if err != nil {
		return nil, err
	}
	defer c.Close()
	rows, err := query(ctx, c, redo.SelectPart(txnID, seq))
	if err != nil || len(rows) == 0 {
		return nil, err
	}
	return []byte(rows[0][0]), nil
}

// partReader joins the parts of a record.
type partReader struct {
	manifest *redo.Manifest
	fetch    func(seq int) ([]byte, error)
	fetched  int
	unread   []byte
}

func (p *partReader) Read(to []byte) (int, error) {
	for len(p.unread) == 0 {
		if p.fetched == len(p.manifest.Sums) {
			return 0, io.EOF
		}
		data, err := p.fetch(p.fetched + 1)
		if err != nil {
			// The cause is kept as text. The error of a lost connection can wrap io.EOF, which
			// would pass for the end of the statements.
			return 0, fmt.Errorf("read part %d of the redo record: %s", p.fetched+1, err.Error())
		}
		// No byte of a part is used before this check, because only the manifest is signed.
		if err := p.manifest.Check(p.fetched+1, data); err != nil {
			return 0, err
		}
		p.fetched++
		p.unread = data
	}
	n := copy(to, p.unread)
	p.unread = p.unread[n:]
	return n, nil
}

// removeNewRows runs a statement of the kind redo.RemoveNewRows, in the replay on c.
func (j *job) removeNewRows(ctx context.Context, c *client.Conn, st *redo.Statement) error {
	other, err := j.dialReplay(ctx)
	if err != nil {
		return err
	}
	defer other.Close()
	if err := other.InitDBUTF8(ctx, st.Database); err != nil {
		return err
	}
	deletes, err := newrows.Find(ctx, c, other, string(st.SQL))
	if err != nil {
		return err
	}
	var removed uint64
	for _, sql := range deletes {
		ok, err := c.Exec(ctx, sql)
		if err != nil {
			return err
		}
		// A replay that has added more rows than the original is not understood well enough to
		// delete them. The error rolls it back.
		removed += ok.Affected
		if removed > uint64(st.Affected) {
			return &replayError{fmt.Errorf("the triggers have added more than the original %d rows", st.Affected)}
		}
	}
	return nil
}

// reserveKeys raises the AUTO_INCREMENT counters above the keys in the row images of the records.
// A new primary has never seen those keys, and could generate them again in another replay.
func (r *Resolver) reserveKeys(ctx context.Context, db *dba.DB, heads []header, opening bool) error {
	owners, err := db.Query(ctx, redo.SelectPartOwners(maxHeaders))
	if err != nil {
		return fmt.Errorf("list the parts of redo records: %w", err)
	}
	var failures []error
	for i := range owners.Rows {
		at := slices.IndexFunc(heads, func(h header) bool { return h.txnID == owners.Text(i, 0) })
		if at >= 0 {
			j := &job{r: r, header: heads[at], login: r.cfg.Admin, opening: opening}
			failures = append(failures, j.reserveKeys(ctx))
		}
	}
	return errors.Join(failures...)
}

func (j *job) reserveKeys(ctx context.Context) error {
	row, err := j.read(ctx)
	if err != nil || row == nil {
		return err
	}
	rec, err := parseRecord(j.header.txnID, row)
	if err != nil || rec.manifest == nil || len(rec.manifest.Reserve) == 0 {
		return err
	}
	c, err := j.dialReplay(ctx)
	if err != nil {
		return err
	}
	defer c.Close()
	if _, err := c.Exec(ctx, "START TRANSACTION"); err != nil {
		return err
	}
	if err := j.replay(ctx, c, rec.database, listed(rec.manifest.Reserve)); err != nil {
		return err
	}
	// A rollback does not lower a counter.
	_, err = c.Exec(ctx, "ROLLBACK")
	return err
}

// maxFullySaved limits Resolver.fullySaved. The parts of further transactions may stay for
// redo.PartLifetime.
const maxFullySaved = 10_000

// noteFullySaved remembers that a transaction's record has existed. A gateway saves the record once
// and last, so the parts are useless as soon as it is gone. The connection cannot show that: after
// a restart or a failover, another session can have its ID.
func (r *Resolver) noteFullySaved(txnID string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if len(r.fullySaved) < maxFullySaved {
		r.fullySaved[txnID] = true
	}
}

// forgetFullySaved drops the transactions of noted that have no row in owners.
func (r *Resolver) forgetFullySaved(noted map[string]bool, owners [][]string) {
	if len(owners) >= gcBatchSize {
		return // the list is incomplete
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	for txnID := range noted {
		hasParts := slices.ContainsFunc(owners, func(row []string) bool { return row[0] == txnID })
		if !hasParts {
			delete(r.fullySaved, txnID)
		}
	}
}

// collectParts deletes the parts that no record needs, which a crash or a replay has left.
func (r *Resolver) collectParts(ctx context.Context, local func(sql string) ([][]string, error)) error {
	// The copy precedes the queries. A later entry may be for a record that they have not seen.
	r.mu.Lock()
	fullySaved := maps.Clone(r.fullySaved)
	r.mu.Unlock()
	owners, err := local(redo.SelectPartOwners(gcBatchSize))
	if err != nil {
		return fmt.Errorf("list the parts of redo records: %w", err)
	}
	r.forgetFullySaved(fullySaved, owners)
	for _, row := range owners {
		txnID := row[0]
		connID, connErr := strconv.ParseUint(row[1], 10, 64)
		first, firstErr := strconv.Atoi(row[2])
		last, lastErr := strconv.Atoi(row[3])
		age, ageErr := strconv.Atoi(row[4])
		if err := cmp.Or(connErr, firstErr, lastErr, ageErr); err != nil {
			return fmt.Errorf("read the parts of %s: %w", txnID, err)
		}
		sessions, err := local(redo.SelectSessions([]uint64{connID}))
		if err != nil {
			return err
		}
		// A gateway that is still saving would commit a record that cannot be replayed, so a jump
		// of the clock must not count.
		expired := time.Duration(age)*time.Second-r.cfg.ClockSteps.Within(redo.PartLifetime) >= redo.PartLifetime
		mayStillBeSaving := len(sessions) > 0 && !expired && !fullySaved[txnID]
		if mayStillBeSaving {
			continue
		}
		// This must follow the check of the connection. A record that is saved later can then not
		// be prepared, so its transaction cannot commit.
		count, err := local(redo.CountRecord(txnID))
		if err != nil {
			return err
		}
		if count[0][0] != "0" {
			continue
		}
		for seq := first; seq <= last && ctx.Err() == nil; seq++ {
			if _, err := local(redo.DeletePart(txnID, seq)); err != nil {
				return fmt.Errorf("delete part %d of %s: %w", seq, txnID, err)
			}
		}
	}
	return nil
}
