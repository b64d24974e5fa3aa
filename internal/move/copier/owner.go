package copier

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/move"
	"github.com/pelorusdb/pelorus/internal/sql/vindex"
)

// Owner identifies the rows of one source in a target table that also has rows of others.
type Owner struct {
	// Placement and Range are those of the source.
	Placement *move.Placement
	Range     vindex.KeyRange
}

// maxOwnedValues limits the sharding keys that one scan of a target collects.
const maxOwnedValues = 100_000

// conditions scans the rows of t that satisfy where. It returns conditions that together select the
// source's rows among them. more is true if it left some out, and the caller must call again after
// changing those rows so that they no longer satisfy where. A nil Owner owns all rows.
func (o *Owner) conditions(s move.Session, t *move.Table, where string) (out []string, more bool, err error) {
	if o == nil {
		return []string{where}, false, nil
	}
	columns := o.Placement.Columns()
	seen := map[string]bool{}
	scratch := make([]byte, 64)
	if columns.Len() == 0 { // the table is pinned to one source
		id, _, err := o.Placement.KeyspaceIDFromText(nil, scratch)
		if err != nil || !o.Range.Contains(id) {
			return nil, false, err
		}
		return []string{where}, false, nil
	}
	var values []move.Key
	err = s.Query("SELECT "+columns.Select()+", "+o.Placement.Select()+" FROM "+t.String()+move.NoView+
		" WHERE "+where,
		func(row [][]byte) error {
			id, ok, err := o.Placement.KeyspaceIDFromText(row, scratch)
			if err != nil || !ok || !o.Range.Contains(id) {
				return err
			}
			switch v := columns.FromText(row); {
			case seen[v.String()]:
			case len(values) == maxOwnedValues:
				more = true
			default:
				seen[v.String()], values = true, append(values, v)
			}
			return nil
		})
	for chunk := range slices.Chunk(values, maxValuesPerCondition) {
		// The vindex placed each row by its exact value. A value that is equal only under the
		// collation can belong to another source.
		out = append(out, where+" AND "+columns.Identical(chunk...))
	}
	return out, more, err
}
