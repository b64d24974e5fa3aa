package verify

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"hash/fnv"
	"slices"
	"time"

	topov1 "github.com/pelorusdb/pelorus/internal/api/topov1"
	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/move/diff"
	"github.com/pelorusdb/pelorus/internal/mysql/client"
	"github.com/pelorusdb/pelorus/internal/mysql/flavor"
	"github.com/pelorusdb/pelorus/internal/reshard/servers"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
	"github.com/pelorusdb/pelorus/internal/workflow/run"
)

const (
	// settleTime is how long a replica may take to have what the primary had.
	settleTime = 30 * time.Second
	// placedPart is how many rows are read at a time to see where they belong.
	placedPart = 20_000
)

// errBehind says that a replica does not follow.
var errBehind = errors.New("it does not follow its primary")

// visit is the comparison of one shard.
type visit struct {
	*job
	book  *book
	shard *topov1.Shard
	place *vschema.Keyspace

	primary *client.Conn
	fl      *flavor.Flavor
	tables  []*move.Table
}

func (v *visit) path() string { return v.shard.GetKeyspace() + "/" + v.shard.GetName() }

func (v *visit) run(ctx context.Context) error {
	if v.shard.GetPrimary() == "" {
		return errcode.New(errcode.NoPrimary, v.path())
	}
	tablets, err := v.Topo.Tablets(ctx, v.shard.GetKeyspace(), v.shard.GetName())
	if err != nil {
		return err
	}
	slices.SortFunc(tablets, func(a, b *topov1.Tablet) int { return cmp.Compare(a.GetAlias(), b.GetAlias()) })
	first := slices.IndexFunc(tablets, func(t *topov1.Tablet) bool { return t.GetAlias() == v.shard.GetPrimary() })
	if first < 0 {
		return fmt.Errorf("%s has no tablet %s, its primary", v.path(), v.shard.GetPrimary())
	}
	if v.primary, err = servers.Dial(ctx, tablets[first], v.Login); err != nil {
		return fmt.Errorf("the primary of %s: %w", v.path(), err)
	}
	defer v.primary.Close()
	if v.fl, _, err = flavor.Detect(v.primary.ServerVersion()); err != nil {
		return err
	}
	keyspace, _, err := v.Topo.Keyspace(ctx, v.shard.GetKeyspace())
	if err != nil {
		return err
	}
	v.tables, err = diff.Tables(ctx, v.primary, cmp.Or(keyspace.GetDbName(), keyspace.GetName()), v.spec.GetTables())
	if errors.Is(err, diff.ErrNoTable) {
		return run.NeverHeals(err)
	}
	if err != nil {
		return err
	}
	v.book.reign(v.path(), v.shard.GetPrimary(), names(v.tables))
	for _, t := range tablets {
		if t.GetAlias() == v.shard.GetPrimary() {
			err = v.placed(ctx, t.GetAlias())
		} else {
			err = v.replica(ctx, t)
		}
		if err != nil {
			return err
		}
	}
	return nil
}

// replica compares a tablet's tables with those of the primary. One that can't be reached or does not follow is left out.
func (v *visit) replica(ctx context.Context, t *topov1.Tablet) error {
	scope := v.path() + " " + t.GetAlias()
	if v.book.passed(scope + " \xff") { // behind all its tables
		return nil
	}
	conn, err := servers.Dial(ctx, t, v.Login)
	if err != nil {
		if ctx.Err() == nil {
			v.book.skip(scope, err)
		}
		return ctx.Err()
	}
	defer conn.Close()
	pair := diff.Pair{Source: []diff.Session{v.primary}, Copy: []diff.Session{conn}, Settle: func(ctx context.Context) error { return v.settle(ctx, conn) }}
	for _, table := range v.tables {
		after, todo := v.book.begin(scope+" "+table.Name, table.KeyDigest())
		if !todo {
			continue
		}
		err := pair.Compare(ctx, table, after, func(p diff.Progress) error {
			var wrong []finding
			for _, d := range p.Differences {
				row := "(" + d.Row.Legible() + ") is " + string(d.What)
				if d.Row == nil {
					row = "it is " + string(d.What)
				}
				wrong = append(wrong, finding{v.path() + " " + d.Table.Name, row, t.GetAlias()})
			}
			return v.note(ctx, table, p, wrong)
		})
		switch {
		case ctx.Err() != nil:
			return ctx.Err()
		case errors.Is(err, errBehind), errors.Is(err, diff.ErrCopy) && conn.Broken():
			v.book.skip(scope, err)
			return nil
		case errors.Is(err, diff.ErrCopy): // such as a table that is not there
			v.book.skip(scope+" "+table.Name, err)
		case err != nil:
			return err
		}
	}
	return nil
}

// settle waits until a replica has what the primary has now.
func (v *visit) settle(ctx context.Context, replica *client.Conn) error {
	now, err := servers.Position(ctx, v.primary, true)
	if err != nil {
		return fmt.Errorf("where the primary of %s is: %w", v.path(), err)
	}
	_, rows, err := replica.QueryAll(ctx, v.fl.WaitPosition(now.String(), settleTime))
	if err != nil {
		return fmt.Errorf("%w: %w", diff.ErrCopy, err)
	}
	if reached, err := v.fl.Waited(rows[0][0].String()); err != nil || !reached {
		return errors.Join(errBehind, err)
	}
	return nil
}

// placed looks whether the primary's rows belong on this shard.
func (v *visit) placed(ctx context.Context, alias string) error {
	if v.place == nil {
		return nil
	}
	own, err := vindex.ParseShardName(v.shard.GetName())
	if err != nil || own.Whole() {
		return err
	}
	scope := v.path() + " " + alias
	for _, t := range v.tables {
		after, todo := v.book.begin(scope+" "+t.Name, t.KeyDigest())
		if !todo {
			continue
		}
		known := v.place.Table(t.Name)
		if known == nil || known.Primary() == nil {
			continue // a table that is whole on every shard, or that nothing is said about
		}
		p, err := t.Placement(known.Primary().Vindex, known.Primary().Columns)
		if err != nil {
			v.book.skip(scope, err)
			continue
		}
		if err := v.walk(ctx, t, p, own, after, alias); err != nil {
			return fmt.Errorf("see where the rows of %s belong: %w", t, err)
		}
	}
	return nil
}

// walk reads a table by parts and finds the rows whose keyspace ids are not in the shard's range.
func (v *visit) walk(ctx context.Context, t *move.Table, p *move.Placement, own vindex.KeyRange, after move.Place, alias string) error {
	for {
		r := move.Range{After: after}
		if t.Walkable() {
			_, next, err := v.primary.QueryAll(ctx, t.Next(after, placedPart))
			if err != nil {
				return err
			}
			if len(next) > 0 {
				r.Upto = t.PlaceOf(client.Raw(next[0]))
			}
		}
		n, wrong, err := diff.Strays(ctx, v.primary, t, p, own, r)
		if err != nil {
			return err
		}
		var found []finding
		for _, at := range wrong {
			found = append(found, finding{v.path() + " " + t.Name, fmt.Sprintf("(%s) belongs on another shard", at.Legible()), alias})
		}
		if err := v.note(ctx, t, diff.Progress{At: r.Upto, Rows: n}, found); err != nil || r.Upto == nil {
			return err
		}
		after = r.Upto
	}
}

// note writes down what has come of some rows. Behind the last ones the table must still have its key: rows that a new order has put before the place of that moment were not seen. The next
// attempt begins such a table again.
func (v *visit) note(ctx context.Context, t *move.Table, p diff.Progress, wrong []finding) error {
	if p.At == nil && v.book.mark.After != nil {
		now, err := diff.Tables(ctx, v.primary, t.Database, []string{t.Name})
		if err != nil {
			return err
		}
		if !slices.ContainsFunc(now, func(n *move.Table) bool { return n.Name == t.Name && n.KeyDigest() == t.KeyDigest() }) {
			return fmt.Errorf("the key of %s was altered while its rows were compared", t)
		}
	}
	return v.book.note(ctx, p.At, p.Rows, p.Restless, wrong)
}

// names is a digest of the names of tables.
func names(tables []*move.Table) string {
	sum := fnv.New64a()
	for _, t := range tables {
		fmt.Fprintf(sum, "%q", t.Name)
	}
	return fmt.Sprint(sum.Sum64())
}
