package parse

// Split finds the first statement of a multi-statement query. It returns the statement's span,
// without surrounding whitespace or the semicolon, and the offset of the next statement, or
// len(src) if there is none. It ignores semicolons in strings, comments and compound statement
// bodies. An empty statement has an empty span.
//
// If the text cannot be tokenized, the error wraps ErrSyntax. The span then covers all remaining
// text, so that the caller can forward it to get the server's error message.
func Split(src []byte, mode Mode) (first Span, rest int, err error) {
	if len(src) > maxSource {
		return Span{0, len(src)}, len(src), errTooLong
	}
	start := 0
	for start < len(src) && class[src[start]] == classSpace {
		start++
	}
	s := splitter{l: lexer{src: src, mode: mode, pos: start}}
	for s.step() {
		if s.t[0].word == ";" && s.depth == 0 {
			return trimmed(src, start, int(s.t[0].start)), nextStart(src, int(s.t[0].end)), nil
		}
		s.trackDepth()
	}
	if s.failed {
		return Span{start, len(src)}, len(src), syntaxError(src, s.l.pos)
	}
	return trimmed(src, start, len(src)), len(src), nil
}

func trimmed(src []byte, start, end int) Span {
	for end > start && class[src[end-1]] == classSpace {
		end--
	}
	return Span{start, end}
}

func nextStart(src []byte, i int) int {
	for i < len(src) && class[src[i]] == classSpace {
		i++
	}
	return i
}

// splitter tracks the nesting of compound statements, with two tokens of lookahead.
type splitter struct {
	l        lexer
	t        [3]token
	filled   bool
	failed   bool
	prev     string // keyword of the previous token
	seen     int    // tokens so far
	first    string
	compound bool // the statement can contain nested statements
	depth    int
}

// step moves to the next token; false at the end.
func (s *splitter) step() bool {
	if !s.filled {
		s.filled = true
		for i := range s.t {
			s.t[i] = s.pull()
		}
	} else {
		s.prev = s.t[0].word
		s.t[0], s.t[1], s.t[2] = s.t[1], s.t[2], s.pull()
		s.seen++
	}
	return s.t[0].kind != kindEOF
}

func (s *splitter) pull() token {
	if s.failed {
		return token{}
	}
	t, ok := s.l.next()
	if !ok {
		s.failed = true
		return token{}
	}
	return t
}

// trackDepth updates the nesting depth for the current token.
func (s *splitter) trackDepth() {
	w := s.t[0].word
	if s.seen == 0 {
		s.first = w
		switch {
		case !s.l.mode.MariaDB: // MySQL allows compound statements only in stored code
		case w == "BEGIN":
			s.compound = s.t[1].word == "NOT" // BEGIN NOT ATOMIC; a plain BEGIN starts a transaction
		case w == "IF", w == "WHILE", w == "CASE", w == "LOOP", w == "REPEAT", w == "FOR":
			s.compound = true
		}
	}
	if !s.compound {
		switch w {
		case "PROCEDURE", "FUNCTION", "TRIGGER", "EVENT", "PACKAGE":
			// The kind comes early, after at most a definer. Later such a word names something
			// else.
			s.compound = (s.first == "CREATE" || s.first == "ALTER") && s.seen < 24
		}
		return
	}
	switch w {
	case "END":
		s.depth = max(s.depth-1, 0)
	case "BEGIN", "CASE", "WHILE", "LOOP":
		if s.prev != "END" {
			s.depth++
		}
	case "IF", "REPEAT":
		if s.prev != "END" && s.opensBlock() {
			s.depth++
		}
	case "FOR": // MariaDB's FOR i IN .., as opposed to FOR EACH ROW or FOR UPDATE
		if s.prev != "END" && s.t[2].word == "IN" {
			s.depth++
		}
	}
}

// opensBlock reports whether IF or REPEAT starts a compound statement, as opposed to a function
// call or IF [NOT] EXISTS name. A condition can have commas in parentheses too, as a subquery or a
// row does.
func (s *splitter) opensBlock() bool {
	ahead := s.l
	next, after := s.t[1], s.t[2]
	if next.word == "NOT" {
		next = after
		after, _ = ahead.next()
	}
	if next.word == "EXISTS" {
		return after.word == "("
	}
	startsStatement := s.prev == ";" || s.prev == "BEGIN"
	hasQuery := isOneOf(s.t[2].word, "SELECT", "WITH", "TABLE")
	if s.t[1].word != "(" || startsStatement || hasQuery {
		return true
	}
	depth, items := 1, 1
	for t := s.t[2]; t.kind != kindEOF && depth > 0 && depth < maxDepth; t, _ = ahead.next() {
		// Parse rejects deeper nesting anyway.
		switch t.word {
		case "(":
			depth++
		case ")":
			depth--
		case ",":
			if depth == 1 {
				items++
			}
		}
	}
	arguments := 3
	if s.t[0].word == "REPEAT" {
		arguments = 2
	}
	return items != arguments
}
