package rewrite

import (
	"cmp"
	"errors"

	"github.com/pelorusdb/pelorus/internal/mysql/value"
	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/props"
)

// Shadow makes queries read the shadow tables of a SHARD BY in place of its tables.
type Shadow struct {
	Database string
	// Names maps each table that moves, as the servers spell it, to its shadow table.
	Names map[string]string
}

// ErrIndirect means that a query may reach the table in a way that its text does not show.
var ErrIndirect = errors.New("a view or stored function would not read the shadow table")

// Apply returns a query for a server whose default database is database, with the shadow table
// under the table's name. It fails with ErrIndirect, or with the parser's error.
func (s *Shadow) Apply(sql []byte, mode parse.Mode, database string, schemas *catalog.Catalog) ([]byte, error) {
	stmt, err := parse.Parse(sql, mode)
	if err != nil {
		return nil, err
	}
	var edits parse.Edits
	parse.Walk(stmt, func(n parse.Node) bool {
		switch x := n.(type) {
		case *parse.FuncCall:
			if props.IsStored(x, mode) {
				err = ErrIndirect
			}
		case *parse.TableStmt: // it cannot have an alias
			err = ErrIndirect
		case *parse.TableRef:
			schema := cmp.Or(x.Table.Schema.Name, database)
			table := schemas.Table(schema, x.Table.Name.Name)
			switch {
			case table != nil && table.View != nil:
				err = ErrIndirect
			case table != nil && schema == s.Database && s.Names[table.Name] != "":
				edits.Replace(x.Table.Name.Span, value.Ident(s.Names[table.Name]))
				if x.Alias.Name == "" {
					edits.Insert(max(x.Table.End, x.Extra.End), " AS "+value.Ident(x.Table.Name.Name))
				}
			}
		}
		return err == nil
	})
	return edits.Apply(nil, sql), err
}
