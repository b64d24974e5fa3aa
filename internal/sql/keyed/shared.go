package keyed

import (
	"slices"
	"strings"

	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// sharedState follows the volatile values that outlive the body which has computed them. A body is
// read once but can run for many rows, so a use that was read before an assignment can still follow
// it. The statement is rejected in that case.
type sharedState struct {
	// userVariables has the names of variableAt. The value is true if the variable may be volatile,
	// and false if a use has assumed that it is not.
	userVariables map[string]bool
}

// readUserVariable reports whether a user variable may be volatile.
func (s *scope) readUserVariable(name string) bool {
	isVolatile := s.shared.userVariables[name]
	s.shared.setUserVariable(name, isVolatile)
	return isVolatile
}

func (state *sharedState) setUserVariable(name string, isVolatile bool) {
	if state.userVariables == nil {
		state.userVariables = map[string]bool{}
	}
	state.userVariables[name] = isVolatile
}

// randomizeUserVariable records that stored code assigns a volatile value to a user variable.
func (s *scope) randomizeUserVariable(name string) {
	isVolatile, isUsed := s.shared.userVariables[name]
	if isVolatile {
		return
	}
	isUsedByClient := slices.ContainsFunc(parse.Lexemes(s.stmt.Src, s.env.Mode), func(x parse.Lexeme) bool {
		return strings.EqualFold("@"+x.Variable, name)
	})
	if isUsed || isUsedByClient {
		s.reject("a random value that " + name + " passes to the next row")
	}
	s.shared.setUserVariable(name, true)
}

// noteSideEffects records the assignments inside an expression that is volatile.
func (s *scope) noteSideEffects(tokens parse.Cursor) {
	for i, x := range tokens {
		if x.Variable != "" && tokens.At(i+1).Word == ":=" {
			s.assign([]parse.Cursor{tokens[i:]}, true)
		}
	}
	s.mayHaveNewInsertID = s.mayHaveNewInsertID || slices.ContainsFunc(tokens, func(x parse.Lexeme) bool {
		return x.Word == "LAST_INSERT_ID"
	})
}
