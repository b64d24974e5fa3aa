package ddljournal

import (
	"context"
	"fmt"
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/mysql/errno"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/mysql/wire"
	"github.com/pelorusdb/pelorus/internal/sql/ddl"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// avoidInstantBug adds ALGORITHM = INPLACE to a statement that would meet the bug which
// ddl.RenamesAtRisk describes. It changes the client's own text, so that the replicas of a merged
// binlog avoid the bug too. No statement fails for that clause alone, because MySQL never copies a
// table in order to rename a column of a foreign key.
func (x *execution) avoidInstantBug(ctx context.Context) error {
	renamed := ddl.RenamesAtRisk(x.ddl)
	if x.Mode.MariaDB || len(renamed) == 0 {
		return nil
	}
	var algorithm *parse.MethodClause // the last one counts
	for _, clause := range x.ddl.Clauses {
		if method, ok := clause.(*parse.MethodClause); ok && method.Name == "ALGORITHM" {
			algorithm = method
		}
	}
	if algorithm != nil && (algorithm.Value == "INPLACE" || algorithm.Value == "COPY") {
		return nil
	}
	referenced, err := x.referencedColumns(ctx)
	if err != nil {
		return err
	}
	isRenamed := func(column string) bool { return slices.Contains(renamed, strings.ToLower(column)) }
	var edits parse.Edits
	switch {
	case !slices.ContainsFunc(referenced, isRenamed):
		return nil
	case algorithm == nil:
		edits.Insert(x.ddl.Clauses[0].Range().Start, "ALGORITHM = INPLACE, ")
	case algorithm.Value == "INSTANT":
		return wire.Errorf(errno.AlterNotSupported, "ALGORITHM=INSTANT is not supported. Reason: A column that a "+
			"foreign key refers to is renamed while columns are added or dropped. Try ALGORITHM=INPLACE.")
	default:
		edits.Insert(algorithm.End, ", ALGORITHM = INPLACE")
	}
	// The caller's Statement stays as it is, because it may run again after the keys have changed.
	st := *x.Statement
	st.SQL = edits.Apply(nil, x.SQL)
	if st.Tree, err = parse.Parse(st.SQL, x.Mode); err != nil {
		return fmt.Errorf("parse the statement with ALGORITHM = INPLACE: %w", err)
	}
	x.Statement = &st
	x.ddl = ddl.Of(st.Tree)
	return nil
}

// referencedColumns returns the columns of the statement's table that foreign keys refer to. Remote
// keys count too, because a replica of a merged binlog has them as its own.
func (x *execution) referencedColumns(ctx context.Context) (columns []string, _ error) {
	schema, err := x.client.Schema(ctx, nil, nil)
	if err != nil {
		return nil, err
	}
	db := schema.VSchema.Database(x.database)
	if db == nil { // planning reports that
		return nil, nil
	}
	table := x.ddl.Tables[0].Name.Name
	if t := db.Table(table); t != nil {
		for _, key := range t.Children {
			columns = append(columns, key.ParentColumns...)
		}
	}
	// The server is asked, because the children can be in databases whose catalogs are not loaded.
	err = withConn(ctx, x.client, AsSystem, Session{}, db.Name, shardOf(db, db.Home), func(c *Conn) error {
		_, rows, err := c.QueryAll(ctx, "SELECT DISTINCT REFERENCED_COLUMN_NAME FROM "+
			"information_schema.KEY_COLUMN_USAGE WHERE REFERENCED_TABLE_SCHEMA = DATABASE() AND "+
			"REFERENCED_TABLE_NAME = "+value.String(table))
		for _, row := range rows {
			columns = append(columns, row[0].String())
		}
		return err
	})
	return columns, err
}
