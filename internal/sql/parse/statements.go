package parse

import "fmt"

// Statements splits a script into statements. It drops those that are empty or have only comments.
func Statements(script string) (out []string, _ error) {
	for src := []byte(script); len(src) > 0; {
		first, rest, err := Split(src, Mode{})
		if err != nil {
			return nil, fmt.Errorf("statement %d: %w", len(out)+1, err)
		}
		if sql := string(first.Text(src)); sql != "" {
			out = append(out, sql)
		}
		if rest <= 0 {
			break
		}
		src = src[rest:]
	}
	return out, nil
}
