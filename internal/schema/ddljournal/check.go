package ddljournal

import (
	"context"
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/catalog/infoschema"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/placement"
)

// check refuses a statement that would break a constraint, an event or a move, or hide rows.
func (d *decision) check(ctx context.Context) error {
	x := d.x
	if err := placement.CheckNotMoving(d.before, x.statement()); err != nil {
		return err
	}
	if err := d.CheckOnceInert(x.query(ctx)); err != nil {
		return err
	}
	// As on a server, DROP may leave an event without its table. No event depends on another.
	defines := slices.Contains([]string{"CREATE", "ALTER", "RENAME"}, x.ddl.Verb)
	if !defines || x.ddl.Object == catalog.Event {
		return nil
	}
	for _, database := range x.databases {
		if !slices.ContainsFunc(x.objects, func(o ddl.Object) bool { return o.IsTarget && o.Database == database }) {
			continue
		}
		read := func(shard string) ([]*catalog.Routine, error) { return d.readEvents(ctx, database, shard) }
		if err := d.before.CheckEvents(d.After, database, read); err != nil {
			return err
		}
	}
	return nil
}

// readEvents does not use the author's account, from which a server may hide the events.
func (d *decision) readEvents(ctx context.Context, database, shard string) (events []*catalog.Routine, _ error) {
	err := withConn(ctx, d.x.client, AsSystem, Session{}, database, shard, func(c *Conn) (err error) {
		reader := infoschema.Reader{DBName: d.before.Catalog.Database(database).DBName}
		reader.Query = func(sql string, row func([]string)) error {
			_, rows, err := c.QueryAll(ctx, sql)
			for _, values := range rows {
				fields := make([]string, len(values))
				for i, v := range values {
					fields[i] = v.String()
				}
				row(fields)
			}
			return err
		}
		events, err = reader.Events()
		return err
	})
	return events, err
}
