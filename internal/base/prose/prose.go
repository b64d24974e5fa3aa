// Package prose builds the parts of messages that depend on their data: counts, lists, and texts
// that must fit into a limit or on one line.
package prose

import (
	"fmt"
	"strings"
	"unicode/utf8"
)

// Integer is a type that counts.
type Integer interface {
	~int | ~int32 | ~int64 | ~uint16 | ~uint32 | ~uint64
}

// Count returns n with a noun that has a regular plural, as in "1 shard" and "2 processes".
func Count[N Integer](n N, noun string) string {
	ending := "s"
	if strings.HasSuffix(noun, "s") || strings.HasSuffix(noun, "ch") {
		ending = "es"
	}
	return fmt.Sprintf("%d %s", n, Pick(n, noun, noun+ending))
}

// Pick returns the words that agree with n, such as "is" or "are".
func Pick[N Integer](n N, one, many string) string {
	if n == 1 {
		return one
	}
	return many
}

// List joins the first limit names with commas, and counts the others.
func List(names []string, limit int) string {
	// "and 1 more" is no shorter than the name that it would replace.
	if len(names) <= limit+1 {
		return strings.Join(names, ", ")
	}
	return fmt.Sprintf("%s and %d more", strings.Join(names[:limit], ", "), len(names)-limit)
}

// OneLine joins the lines of text, such as those of errors.Join, with semicolons. A line that ends
// with punctuation gets only a space.
func OneLine(text string) string {
	var b strings.Builder
	separator := ""
	for line := range strings.Lines(text) {
		line = strings.TrimSpace(line)
		if line == "" {
			continue
		}
		b.WriteString(separator)
		b.WriteString(line)
		separator = "; "
		if strings.ContainsAny(line[len(line)-1:], ":;,.") {
			separator = " "
		}
	}
	return b.String()
}

const ellipsis = "..."

// Clip returns the start of text in at most n bytes of valid UTF-8, with "..." where it has cut.
// n must be at least 3.
func Clip(text string, n int) string {
	text = strings.ToValidUTF8(text, "?")
	if len(text) <= n {
		return text
	}
	return text[:runeStart(text, n-len(ellipsis))] + ellipsis
}

// ClipMiddle is like Clip but keeps both ends. Use it for errors, which name the operation first
// and the cause last. n must be at least 5.
func ClipMiddle(text string, n int) string {
	const gap = " " + ellipsis + " "
	text = strings.ToValidUTF8(text, "?")
	if len(text) <= n {
		return text
	}
	head := runeStart(text, (n-len(gap))/2)
	tail := len(text) - (n - len(gap) - head)
	for tail < len(text) && !utf8.RuneStart(text[tail]) {
		tail++
	}
	return text[:head] + gap + text[tail:]
}

// runeStart returns the offset of the character that contains text[i].
func runeStart(text string, i int) int {
	for i > 0 && !utf8.RuneStart(text[i]) {
		i--
	}
	return i
}

// Tail is an io.Writer that keeps the last Limit bytes. A tool that fails prints the cause last.
type Tail struct {
	Limit int
	kept  []byte
}

// Write implements io.Writer. It never fails.
func (t *Tail) Write(b []byte) (int, error) {
	t.kept = append(t.kept, b...)
	if excess := len(t.kept) - t.Limit; excess > 0 {
		t.kept = append(t.kept[:0], t.kept[excess:]...)
	}
	return len(b), nil
}

// String returns the kept bytes without the white space around them.
func (t *Tail) String() string { return strings.TrimSpace(strings.ToValidUTF8(string(t.kept), "?")) }
