package plan

// Spill runs Input, which keeps rows in the gateway's memory. If they do not fit, it runs Fallback,
// which returns the same rows.
type Spill struct{ Input, Fallback Op }

// Inputs implements Op.
func (s *Spill) Inputs() []Op { return []Op{s.Input} }

func (*Spill) line() string { return "Gather instead if too large" }

// fallbackOf returns the operator that runs if o exceeds its memory, or nil.
func fallbackOf(o Op) Op {
	switch x := o.(type) {
	case *Join:
		if x.Fallback != nil {
			return x.Fallback
		}
	case *Spill:
		return x.Fallback
	case *Page:
		return x.Whole
	case *Seek:
		return x.Fallback
	}
	return nil
}

// AsGather returns the Gather that returns the same columns as o, or nil if o has none.
func AsGather(o Op) *Gather {
	switch x := o.(type) {
	case nil:
		return nil
	case *Gather:
		return x
	case *OrderedLock:
		return AsGather(x.Input)
	case *Limit:
		// A limit does not change the columns.
		return AsGather(x.Input)
	}
	return AsGather(fallbackOf(o))
}
