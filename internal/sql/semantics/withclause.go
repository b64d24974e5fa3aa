package semantics

import "github.com/pelorusdb/pelorus/internal/sql/parse"

// WithOf returns the WITH clause of a node, or nil. parse.Walk visits only its queries.
func WithOf(n parse.Node) *parse.With {
	switch n := n.(type) {
	case *parse.SelectStmt:
		return n.With
	case *parse.SetOpStmt:
		return n.With
	case *parse.ParenQuery:
		return n.With
	case *parse.TableStmt:
		return n.With
	case *parse.ValuesStmt:
		return n.With
	case *parse.UpdateStmt:
		return n.With
	case *parse.DeleteStmt:
		return n.With
	}
	return nil
}
