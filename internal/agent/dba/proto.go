package dba

import (
	tabletv1 "github.com/pelorusdb/pelorus/internal/api/tabletv1"
)

// ToProto converts the result to its API representation.
func (r *Result) ToProto() *tabletv1.ExecuteSqlResponse {
	out := &tabletv1.ExecuteSqlResponse{AffectedRows: &r.Affected, InsertId: &r.InsertID, Truncated: &r.Truncated}
	for _, c := range r.Columns {
		out.Columns = append(out.Columns, &tabletv1.Column{
			Name: new(c.Name), MysqlType: new(uint32(c.Type)), Flags: new(uint32(c.Flags)),
			Charset: new(uint32(c.Charset)),
		})
	}
	for _, row := range r.Rows {
		values := make([]*tabletv1.Value, len(row))
		for i, v := range row {
			values[i] = &tabletv1.Value{}
			if v != nil {
				values[i].Text = []byte(*v)
			}
		}
		out.Rows = append(out.Rows, &tabletv1.Row{Values: values})
	}
	return out
}
