package backend

import (
	"context"
	"errors"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/pelorusdb/pelorus/internal/gateway/discovery"
	"github.com/pelorusdb/pelorus/internal/gateway/pool"
	"github.com/pelorusdb/pelorus/internal/redo"
	"github.com/pelorusdb/pelorus/internal/redo/newrows"
	"github.com/pelorusdb/pelorus/internal/sql/grant"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Triggers often add rows with generated keys or UUID() to an audit table. If the transaction has
// read such a table on a participant, the commit adds images of the new rows to the redo log. A
// replay then deletes the rows that it has generated, and inserts the images.

// auditRows describes the rows that a transaction's triggers add to one table on one shard.
type auditRows struct {
	table *props.AuditTable
	shard *discovery.Shard // with the table's database
	// above is less than the keys of all new rows. It is 0 if the whole table must be compared.
	above uint64
	// isRestricted is true if the user may lack the privileges to delete and insert the images.
	isRestricted bool
}

// trackAudits notes the audit tables of a write that is about to run on p.
func (b *Backend) trackAudits(ctx context.Context, p *ShardSession, pl *plan.Plan, mayBeReplayed bool) {
	if p.endpoint == nil {
		return
	}
	for _, table := range pl.Volatility.Audits {
		if known := p.audits[table.Name]; known != nil {
			if !table.Numbered {
				known.above = 0
			}
			continue
		}
		// The images are read with the user's privileges, whereas a trigger has its definer's.
		database, name, _ := strings.Cut(table.Name, ".")
		account := b.account.Load()
		mayRead := account == nil || account.Grants.On(database, name).Has(grant.Select)
		db := b.cfg.Targets.Current().Databases[database]
		if !mayRead || db == nil {
			continue
		}
		// With dirty reads, the new rows of other transactions would pass for its own.
		if b.levelIn(database) == levelUncommitted {
			continue
		}
		// The plan also writes its lookup rows, which can be in another keyspace.
		sh := db.Shard(p.shard.Name)
		if sh == nil || !sh.Is(p.shard) {
			continue
		}
		rows := &auditRows{table: table, shard: sh, isRestricted: b.isRestrictedIn(database)}
		if table.Numbered && mayBeReplayed {
			// A query in the transaction would start its snapshot earlier than on a single server.
			// After a failure, the commit merely has to compare the whole table.
			_ = b.besideTxn(ctx, p, sh, func(c *pool.Conn) error {
				_, highest, err := QueryAll(ctx, c, table.HighestKey(db.DBName), 1)
				if err == nil && len(highest) == 1 {
					rows.above, _ = strconv.ParseUint(string(highest[0][0]), 10, 64) // 0 for NULL
				}
				return err
			})
		}
		if p.audits == nil {
			p.audits = map[string]*auditRows{}
		}
		p.audits[table.Name] = rows
	}
}

// besideTxn runs f on another connection of the user to the server of p.
func (b *Backend) besideTxn(ctx context.Context, p *ShardSession, sh *discovery.Shard, f func(*pool.Conn) error) error {
	// The session's settings could turn autocommit off, or show uncommitted rows.
	c, _, err := b.getBufferedWith(ctx, sh, p.endpoint, pool.Scratch, b.identity, nil, false)
	if err != nil {
		return err
	}
	err = f(c)
	if err != nil && isConnBroken(err) {
		c.Discard()
	}
	c.Release()
	return err
}

// noteRewrites records the tables that a write on p may have changed other than as audit tables.
func (p *ShardSession) noteRewrites(v *props.Volatility) {
	for _, name := range v.Written {
		if rewrites(v, name) && !slices.Contains(p.rewritten, name) {
			p.rewritten = append(p.rewritten, name)
		}
	}
}

func rewrites(v *props.Volatility, table string) bool {
	isAudit := slices.ContainsFunc(v.Audits, func(a *props.AuditTable) bool { return a.Name == table })
	return !isAudit && slices.Contains(v.Written, table)
}

// canSaveImages reports whether row images can restore all volatile values on p, once pl has read
// them. pl may be nil.
func (p *ShardSession) canSaveImages(pl *plan.Plan) bool {
	// A procedure may copy the values anywhere, and a temporary table may hide an audit table.
	if p.tempTables || pl != nil && pl.Class == plan.Other {
		return false
	}
	// Any other volatile value could be a copy of one in an audit table, or its source. Restoring
	// only one of the two would make them disagree.
	for table := range p.volatile {
		isRewritten := slices.Contains(p.rewritten, table) || pl != nil && rewrites(&pl.Volatility, table)
		if p.audits[table] == nil || isRewritten {
			return false
		}
	}
	return true
}

// saveImages adds the new rows of all audit tables to the redo log of p, which must be complete
// otherwise.
func (b *Backend) saveImages(p *ShardSession) error {
	p.redo.hasImages = true
	settings := redo.Statement{SQL: []byte(props.ImageSettings), Affected: -1}
	p.appendRedo(settings)
	p.redo.reserve = []redo.Statement{settings}
	for _, name := range slices.Sorted(maps.Keys(p.audits)) {
		if _, isVolatile := p.volatile[name]; !isVolatile {
			continue
		}
		if err := b.saveImagesOf(p, p.audits[name]); err != nil {
			return err
		}
	}
	return nil
}

func (b *Backend) saveImagesOf(p *ShardSession, a *auditRows) error {
	database := a.shard.Database.DBName
	query := a.table.Deletes(database, a.above)
	var deletes []string
	err := b.besideTxn(b.ctx, p, a.shard, func(c *pool.Conn) (err error) {
		deletes, err = newrows.Find(b.ctx, p.Conn.Conn, c.Conn, query)
		return err
	})
	if err != nil {
		return err
	}
	p.appendRedo(redo.Statement{
		SQL: []byte(query), Database: database, Kind: redo.RemoveNewRows, Affected: int64(len(deletes)),
	})
	const batchRows = 100
	last := ""
	for batch := range slices.Chunk(deletes, batchRows) {
		_, images, err := QueryAll(b.ctx, p.Conn, a.table.Images(database, batch), len(batch))
		if err != nil {
			return err
		}
		for _, image := range images {
			last = string(image[0])
			insert := a.table.Insert(database, last, false)
			if insert == "" { // as when the image is longer than max_allowed_packet
				return errors.New("cannot read a new row of " + a.table.Name)
			}
			p.appendRedo(redo.Statement{SQL: []byte(insert), Database: database, Affected: 1})
		}
		if len(p.redo.Tail) > b.cfg.MaxRedoBytes {
			if err := p.redo.Spill(&b.Disk); err != nil {
				return err
			}
		}
	}
	if last != "" && a.table.HasCounter() {
		insert := a.table.Insert(database, last, true)
		p.redo.reserve = append(p.redo.reserve, redo.Statement{SQL: []byte(insert), Affected: -1})
	}
	return nil
}
