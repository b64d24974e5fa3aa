package planner

import (
	"cmp"
	"strconv"

	"github.com/pelorusdb/pelorus/internal/errcode"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
	"github.com/pelorusdb/pelorus/internal/sql/plan"
	"github.com/pelorusdb/pelorus/internal/sql/props"
	"github.com/pelorusdb/pelorus/internal/sql/vschema"
)

// nextValue plans SELECT NEXT [n] VALUES FROM seq and SELECT NEXT VALUE FOR seq for a vschema
// sequence. It returns nil for any other statement, including one that uses a native server
// sequence.
func (b *builder) nextValue(q parse.Query) (*plan.Plan, error) {
	sel, ok := q.(*parse.SelectStmt)
	// The gateway answers without a server, so the query must ask for nothing else.
	if !ok || len(sel.Items) != 1 {
		return nil, nil
	}
	// The parser represents both forms as calls.
	call, ok := sel.Items[0].Expr.(*parse.FuncCall)
	if !ok {
		return nil, nil
	}
	op := &plan.NextValue{Count: 1, Name: "nextval"}
	var name parse.TableName
	switch {
	case call.Name == "NEXT VALUES" && len(sel.From) == 1:
		ref, ok := sel.From[0].(*parse.TableRef)
		if !ok {
			return nil, nil
		}
		name = ref.Table
		if len(call.Args) == 1 {
			span := call.Args[0].Range()
			count, err := strconv.ParseInt(string(span.Text(b.src)), 10, 64)
			if err != nil {
				return nil, errcode.New(errcode.Unsupported, "NEXT ? VALUES", "specify the count as a literal")
			}
			op.Count = count
			b.guard(span) // the count is now part of the plan
		}
	case call.Name == "NEXT VALUE FOR" && len(sel.From) == 0:
		if name, ok = sequenceName(call); !ok {
			return nil, nil
		}
		op.Name = cmp.Or(sel.Items[0].Alias.Name, op.Name)
	default:
		return nil, nil
	}
	t, err := b.table(name)
	if err != nil {
		return nil, err
	}
	if t.Type == vschema.TypeSequence {
		// Allocating values changes the sequence's table, so the plan is a write.
		op.Sequence = t
		return &plan.Plan{Class: plan.Write, Root: op, Reason: "values of a sequence"}, nil
	}
	if call.Name == "NEXT VALUES" { // no server knows this form
		return nil, errcode.New(errcode.SequenceMissing, t.String(), "the vschema does not declare it as a sequence")
	}
	return nil, nil
}

// sequenceName returns the sequence of NEXT VALUE FOR shop.ids, which is parsed like a column.
func sequenceName(call *parse.FuncCall) (_ parse.TableName, ok bool) {
	if call.Name != "NEXT VALUE FOR" || len(call.Args) != 1 {
		return parse.TableName{}, false
	}
	c, ok := call.Args[0].(*parse.ColumnRef)
	if !ok {
		return parse.TableName{}, false
	}
	return parse.TableName{Span: c.Span, Schema: c.Table.Name, Name: c.Name}, true
}

// objectQualifier returns the qualifier, or "", of the stored function or the server's sequence
// that a call uses. usesObject is false for any other call.
func objectQualifier(call *parse.FuncCall, mode parse.Mode) (qualifier string, usesObject bool) {
	if sequence, ok := props.SequenceOf(call, mode); ok {
		return sequence.Schema.Name, true
	}
	return call.Schema.Name, props.IsStored(call, mode)
}

// usesForeignSequence reports whether stmt uses a server's sequence outside the session's database.
func (b *builder) usesForeignSequence(stmt parse.Statement) (found bool) {
	b.walk(stmt, func(n parse.Node) bool {
		if call, ok := n.(*parse.FuncCall); ok && props.UsesSequence(call, b.env.Mode) {
			qualifier, _ := objectQualifier(call, b.env.Mode)
			found = found || qualifier != "" && qualifier != b.env.Database
		}
		return !found
	})
	return found
}
