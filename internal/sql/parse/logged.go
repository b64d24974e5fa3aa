package parse

import (
	"bytes"
)

// AsLogged returns a statement as a server writes it into its binlog. The server turns each
// versioned comment that it skips into a plain one, so that a newer replica skips it too. It
// replaces the "!" with a space, and the slashes of a nested comment with parentheses.
//
// AsLogged returns src itself if nothing changes, and otherwise a copy of the same length.
func AsLogged(src []byte, mode Mode) []byte {
	if !bytes.Contains(src, []byte("/*!")) && !bytes.Contains(src, []byte("/*M!")) {
		return src
	}
	logged := src
	isCopy := false
	l := lexer{src: src, mode: mode}
	for hasMore := true; hasMore; {
		// Between two tokens there are only white space, comments and the ends of executable ones.
		at := l.pos
		t, ok := l.next()
		hasMore = ok && t.kind != kindEOF
		for ok && at < int(t.start) {
			if bytes.HasPrefix(src[at:], []byte("*/")) {
				at += len("*/")
				continue
			}
			end, what := comment(src, at, &mode)
			if what == commentIgnore {
				if !isCopy {
					logged = bytes.Clone(src)
					isCopy = true
				}
				makePlain(logged[at:end])
			}
			at = max(end, at+1)
		}
	}
	return logged
}

// makePlain changes a skipped versioned comment in place. It finds nested comments like skipBlock.
func makePlain(versioned []byte) {
	mark := bytes.IndexByte(versioned, '!')
	versioned[mark] = ' '
	inside := versioned[mark : len(versioned)-len("*/")]
	isNested := false
	for i := 0; i+1 < len(inside); i++ {
		switch pair := string(inside[i : i+2]); {
		case pair == "/*" && !isNested:
			inside[i] = '('
		case pair == "*/":
			inside[i+1] = ')'
		default:
			continue
		}
		isNested = !isNested
		i++
	}
}
