package diff

import (
	"context"
	"fmt"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/mysql/value"
)

// CascadingKeys returns the foreign keys within a database that change child rows, sorted by table
// and name.
func CascadingKeys(ctx context.Context, s Session, database string) ([]move.ForeignKey, error) {
	schema := value.String(database)
	_, rules, err := s.QueryAll(ctx, "SELECT table_name, constraint_name, referenced_table_name, delete_rule, "+
		"update_rule FROM information_schema.referential_constraints WHERE constraint_schema = "+schema+
		" AND unique_constraint_schema = "+schema+" AND (delete_rule IN ('CASCADE', 'SET NULL') OR "+
		"update_rule IN ('CASCADE', 'SET NULL')) ORDER BY 1, 2")
	if err != nil {
		return nil, fmt.Errorf("read the foreign keys of %s: %w", database, err)
	}
	if len(rules) == 0 {
		return nil, nil
	}
	out, byName := make([]move.ForeignKey, len(rules)), map[[2]string]*move.ForeignKey{}
	for i, r := range rules {
		out[i] = move.ForeignKey{
			Child: r[0].String(), Name: r[1].String(), Parent: r[2].String(),
			OnDelete: move.ParseAction(r[3].String()), OnUpdate: move.ParseAction(r[4].String()),
		}
		byName[[2]string{out[i].Child, out[i].Name}] = &out[i]
	}
	_, columns, err := s.QueryAll(ctx, "SELECT table_name, constraint_name, column_name, referenced_column_name FROM "+
		"information_schema.key_column_usage WHERE table_schema = "+schema+
		" AND referenced_table_name IS NOT NULL ORDER BY ordinal_position")
	if err != nil {
		return nil, fmt.Errorf("read the foreign keys of %s: %w", database, err)
	}
	for _, r := range columns {
		if k := byName[[2]string{r[0].String(), r[1].String()}]; k != nil {
			k.Columns, k.ParentColumns = append(k.Columns, r[2].String()), append(k.ParentColumns, r[3].String())
		}
	}
	for _, k := range out {
		if len(k.Columns) == 0 {
			return nil, fmt.Errorf("foreign key %s of table %s was dropped while it was read", k.Name, k.Child)
		}
	}
	return out, nil
}
