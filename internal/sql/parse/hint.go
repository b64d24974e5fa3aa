package parse

import (
	"bytes"
	"slices"
	"strings"
)

// HintComment is a comment with MySQL's optimizer hints.
type HintComment struct {
	Span
	// Hints has those before the first syntax error, at which a server stops reading too.
	Hints []Hint
}

// Hint is one optimizer hint, such as INDEX(t k).
type Hint struct {
	Span
	Name string // in upper case
	Args Cursor // the tokens between its parentheses
}

// The names of the hints, from "Optimizer Hints" in the MySQL manual.
const (
	accessHints = `BKA BNL GROUP_INDEX INDEX INDEX_MERGE JOIN_INDEX MRR ORDER_INDEX SKIP_SCAN NO_BKA NO_BNL
		NO_GROUP_INDEX NO_ICP NO_INDEX NO_INDEX_MERGE NO_JOIN_INDEX NO_MRR NO_ORDER_INDEX NO_RANGE_OPTIMIZATION
		NO_SKIP_SCAN HASH_JOIN NO_HASH_JOIN`
	joinOrderHints = `JOIN_ORDER JOIN_PREFIX JOIN_SUFFIX`
	otherHints     = `DERIVED_CONDITION_PUSHDOWN NO_DERIVED_CONDITION_PUSHDOWN JOIN_FIXED_ORDER MAX_EXECUTION_TIME
		MERGE NO_MERGE QB_NAME RESOURCE_GROUP SEMIJOIN NO_SEMIJOIN SET_VAR SUBQUERY`
)

func (h Hint) isAmong(names string) bool { return slices.Contains(strings.Fields(names), h.Name) }

// NamesTables reports whether h selects an access method or a join order for particular tables.
func (h Hint) NamesTables() bool { return h.isAmong(accessHints) || h.isAmong(joinOrderHints) }

// Table returns the table of h's own query block for which h selects an access method, or "".
func (h Hint) Table() string {
	namesBlock := slices.ContainsFunc(h.Args, func(x Lexeme) bool { return x.Variable != "" })
	// BKA(a, b) lists tables, and INDEX(a i, j) a table and its indexes.
	listsTables := len(h.Args) > 1 && h.Args[1].Word == ","
	if !h.isAmong(accessHints) || len(h.Args) == 0 {
		return ""
	}
	if namesBlock || listsTables {
		return ""
	}
	return h.Args[0].Name
}

// HintComments returns the hint comments of all query blocks of a statement. MariaDB has none.
func HintComments(src []byte, mode Mode) (comments []HintComment) {
	if mode.MariaDB || !bytes.Contains(src, []byte("/*+")) {
		return nil
	}
	for _, x := range Lexemes(src, mode) {
		switch x.Word {
		case "SELECT", "INSERT", "REPLACE", "UPDATE", "DELETE":
			if c, ok := hintCommentAt(src, x.End, mode); ok {
				comments = append(comments, c)
			}
		}
	}
	return comments
}

// HintCommentOf returns the hint comment of one query block, which was parsed from src.
func HintCommentOf(sel *SelectStmt, src []byte, mode Mode) (_ HintComment, ok bool) {
	if mode.MariaDB {
		return HintComment{}, false
	}
	return hintCommentAt(src, SelectKeywordEnd(sel, src, mode), mode)
}

// SelectKeywordEnd returns the offset after the SELECT of a query block, where its hints belong.
func SelectKeywordEnd(sel *SelectStmt, src []byte, mode Mode) int {
	keyword := sel.Start
	if sel.With != nil {
		keyword = skipPlain(src, sel.With.End, &mode)
	}
	return skipIdent(src, keyword)
}

// hintCommentAt parses the hint comment that follows the keyword which ends at i.
func hintCommentAt(src []byte, i int, mode Mode) (c HintComment, ok bool) {
	// After an ordinary comment, a server no longer looks for hints.
	for i < len(src) && class[src[i]] == classSpace {
		i++
	}
	if !bytes.HasPrefix(src[i:], []byte("/*+")) {
		return c, false
	}
	end, what := comment(src, i, &mode)
	if what != commentHint {
		return c, false
	}
	c.Span = Span{Start: i, End: end}

	start := i + len("/*+")
	tokens := Lexemes(src[start:end-len("*/")], mode)
	for j := range tokens {
		tokens[j].Start += start
		tokens[j].End += start
	}
	for len(tokens) > 2 && tokens[1].Word == "(" {
		h := Hint{Name: tokens[0].Word}
		closing := slices.IndexFunc(tokens, func(x Lexeme) bool { return x.Word == ")" })
		isKnown := h.NamesTables() || h.isAmong(otherHints)
		if !isKnown || closing < 0 {
			break
		}
		h.Span = Span{Start: tokens[0].Start, End: tokens[closing].End}
		h.Args = tokens[2:closing]
		c.Hints = append(c.Hints, h)
		tokens = tokens[closing+1:]
	}
	return c, true
}
