package cdc

import (
	"cmp"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// A server does not log the rows that it changes for a foreign key's CASCADE or SET NULL. A
// consumer's copy of such a child table would diverge without a sign, so a feed refuses the table
// unless its request accepts that. Gateways run the actions of keys across shards as ordinary
// writes, and the servers do not have those keys.

// CheckKeysOnServer returns ErrFilter if the request refuses cascades, and one of the cascading
// keys belongs to a selected table.
func (f *Filter) CheckKeysOnServer(cascading []catalog.Reference) error {
	for _, key := range cascading {
		if err := f.refuseCascade(f.req.GetDatabase(), key.ChildTable, key.ParentTable); err != nil {
			return err
		}
	}
	return nil
}

// CheckNewKeys is CheckKeysOnServer for the keys that a binlog statement creates. The server may
// have lost them again by the time that a feed reads the statement. database is its default one.
func (f *Filter) CheckNewKeys(database, text string, mode parse.Mode) error {
	parsed, _ := parse.Parse([]byte(text), mode)
	x, isDDL := parsed.(*parse.DDLStmt)
	if !isDDL || len(x.Tables) == 0 {
		return nil
	}
	child := x.Tables[0]
	for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](x.Elements()) {
		if catalog.ChangesChildren(key.OnDelete) || catalog.ChangesChildren(key.OnUpdate) {
			return f.refuseCascade(cmp.Or(child.Schema.Name, database), child.Name.Name, key.Parent.Name.Name)
		}
	}
	return nil
}

func (f *Filter) refuseCascade(database, child, parent string) error {
	if _, isSelected := f.tableFilter(database, child); !isSelected || !f.req.GetRefusesCascades() {
		return nil
	}
	return fmt.Errorf("%w: table %s has a foreign key to %s with CASCADE or SET NULL, whose changes the server "+
		"does not log; select other tables with --table, or add --without-cascades if the consumer applies "+
		"those actions itself", ErrFilter, child, parent)
}
