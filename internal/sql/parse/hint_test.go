package parse

import "testing"

// FuzzHintComments checks that the spans of hints lie within their comments.
func FuzzHintComments(f *testing.F) {
	f.Add("SELECT /*+ SET_VAR(a = 'b') INDEX(t@q i, j) BKA() */ 1")
	f.Add("update/*+*/ t set a = (select /*+ INDEX(( */ 1)")
	f.Fuzz(func(t *testing.T, src string) {
		for _, c := range HintComments([]byte(src), Mode{}) {
			for _, h := range c.Hints {
				if h.Start < c.Start || h.End > c.End || c.End > len(src) {
					t.Errorf("the hint %v for %q is outside %v", h.Span, h.Table(), c.Span)
				}
			}
		}
	})
}
