package trash

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/schema/unstopped"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// While a renamed table is in the trash, no server protects the parents of its rows, and the rows
// return if the statement fails. Gateways stop their writes to the parents meanwhile. They cannot
// stop a scheduled event, and they do not follow stored code into another database. The agent
// therefore does not rename a table whose parents such code may write.

// checkUnstoppedCode returns a refusal if code that gateways do not stop may write an ancestor of
// the table live.
func (c server) checkUnstoppedCode(ctx context.Context, live table) error {
	ancestors, err := c.ancestorsOf(ctx, live)
	if err != nil || len(ancestors) == 0 {
		return err
	}
	var names []unstopped.QualifiedName
	for _, t := range ancestors {
		names = append(names, unstopped.QualifiedName{Database: t.database, Name: t.name})
	}
	access, err := unstopped.ReadAccess(ctx, c.EachRow, names)
	if err != nil {
		return err
	}
	code, err := access.ReadCode(ctx)
	if err != nil {
		return err
	}
	// Disabled events count too. A server disables an event when its last execution begins.
	if found := unstopped.Find(code, names); found != nil {
		return errcode.Refused("the stored code of %s may write a parent of table %s", found.QualifiedName, live)
	}
	haveEnded, err := access.AwaitRunningEvents(ctx, time.Second) // the parents' writes wait meanwhile
	if err == nil && !haveEnded {
		return errcode.Refused("a running event may write a parent of table %s", live)
	}
	return err
}

// ancestorsOf returns the parents of a table, their parents, and so on.
func (c server) ancestorsOf(ctx context.Context, t table) ([]table, error) {
	related := []table{t}
	for i := 0; i < len(related); i++ {
		def, err := c.definition(ctx, related[i])
		if err != nil {
			return nil, err
		}
		if def == nil { // without foreign_key_checks, a parent can be missing
			continue
		}
		for _, key := range parse.ElementsOf[*parse.ForeignKeyDef](def.Elements) {
			parent := table{cmp.Or(key.Parent.Schema.Name, related[i].database), key.Parent.Name.Name}
			if !slices.Contains(related, parent) {
				related = append(related, parent)
			}
		}
	}
	return related[1:], nil
}
