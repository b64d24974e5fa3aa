package plan

import (
	"fmt"
	"strings"
)

// Page runs a query whose limited blocks each read only the first rows of one route, the driving
// route. If those yield too few rows, it tries again with more. See docs/design/paging.md.
type Page struct {
	// Ordered begins with the tables of Blocks. Bindings.Limit limits each driving route.
	Ordered *Gather
	// Join, unless it is nil, returns the rows of Ordered before LIMIT and OFFSET. The statement is
	// then the only block, and Left is its driving route.
	Join *Join
	// Whole returns the result from all rows of the driving routes.
	Whole *Gather

	Blocks []PageBlock // in the order of their tables; at least one
	// Competes is true if Whole may need fewer rows, so that its attempts alternate with the
	// others. WholeFirst is true if it has the first turn.
	Competes, WholeFirst bool
}

// PageBlock is a limited query block of a Page.
type PageBlock struct {
	// The block has the tables of Page.Ordered from Driving up to, but not including, End.
	Driving, End int
	Nests        bool // it also reads the tables of an earlier block

	Keys      []Key // the order of the driving route, in hidden columns; may be empty
	KeepsTies bool  // rows that are equal in Keys must be taken or left together

	// Probe is the block as a query of its own. Count and Offset are the values of its LIMIT.
	Probe         *Text
	Count, Offset int64

	FirstRows int64 // of the driving route, in the first attempt
	Growth    int64 // the factor for each further attempt
}

// Inputs implements Op.
func (p *Page) Inputs() []Op {
	var first Op = p.Ordered
	if p.Join != nil {
		first = p.Join
	}
	switch {
	case p.WholeFirst:
		return []Op{p.Whole, first}
	case p.Competes:
		return []Op{first, p.Whole}
	}
	return []Op{first}
}

func (p *Page) line() string {
	var blocks []string
	for _, b := range p.Blocks {
		text := fmt.Sprintf("of %d from the first %d or more rows of %s",
			b.Count, b.FirstRows, p.Ordered.Tables[b.Driving].Label)
		if len(b.Keys) > 0 {
			text += " by " + keyNames(b.Keys)
		}
		if b.KeepsTies {
			text += " with ties"
		}
		blocks = append(blocks, text)
	}
	out := "Page " + strings.Join(blocks, ", and ")
	if p.Competes {
		out += "; the input that needs fewer rows answers"
	}
	return out
}

// Seek runs a query with a large OFFSET in two steps, so that only the keys of the skipped rows
// leave the shards.
type Seek struct {
	// Keys applies LIMIT and OFFSET. Its rows begin with the values of Columns, as written by
	// transferText.
	Keys   Op
	Offset int64
	// Columns identify a row. Only their Column and Type are set.
	Columns []KeyFilter
	// Rows is the query without its OFFSET. Bindings.Located restricts it to the keys.
	Rows Op
	// Fallback returns the same rows in one step. It runs if the result does not fit in memory, or
	// if a key has no literal.
	Fallback Op
}

// Inputs implements Op.
func (s *Seek) Inputs() []Op { return []Op{s.Keys, s.Rows} }

func (s *Seek) line() string {
	var names []string
	for _, c := range s.Columns {
		names = append(names, readable(c.Column))
	}
	return "Seek the page's keys (" + strings.Join(names, ", ") + "), then its rows"
}
