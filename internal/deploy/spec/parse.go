package spec

import (
	"errors"
	"fmt"
	"io"
	"reflect"
	"slices"
	"strings"

	"go.yaml.in/yaml/v4"
)

// maxValues bounds the expansion of YAML aliases.
const maxValues = 100_000

// Error is a fault in a spec.
type Error struct {
	// Line is 0 if the spec was not parsed from a document.
	Line int
	// Path names the key, such as "keyspaces[0].shards". It is empty for the whole document.
	Path    string
	Message string
}

// Error implements error.
func (e *Error) Error() string {
	text := e.Message
	if e.Path != "" {
		text = e.Path + ": " + text
	}
	if e.Line > 0 {
		text = fmt.Sprintf("line %d: %s", e.Line, text)
	}
	return text
}

// Errorf returns an *Error for the key at path. If the key is omitted, the line is its parent's.
func (s *Spec) Errorf(path, format string, args ...any) error {
	located := path
	for located != "" && s.lines[located] == 0 {
		located = located[:max(0, strings.LastIndexAny(located, ".["))]
	}
	return &Error{Line: s.lines[located], Path: path, Message: fmt.Sprintf(format, args...)}
}

// Parse reads and validates a YAML or JSON document. The error names the line of the first fault.
func Parse(document string) (*Spec, error) {
	if len(document) > MaxBytes {
		return nil, fmt.Errorf("the spec has %d bytes, and the limit is %d", len(document), MaxBytes)
	}
	var root, second yaml.Node
	decoder := yaml.NewDecoder(strings.NewReader(document))
	if err := decoder.Decode(&root); errors.Is(err, io.EOF) {
		return nil, errors.New("the spec is empty")
	} else if err != nil {
		return nil, err
	}
	if err := decoder.Decode(&second); err == nil {
		return nil, &Error{Line: second.Line, Message: "a second YAML document begins; a spec is one document"}
	} else if !errors.Is(err, io.EOF) {
		return nil, err
	}
	s := &Spec{lines: map[string]int{}}
	if err := s.decode(root.Content[0], "", reflect.ValueOf(s).Elem()); err != nil {
		return nil, err
	}
	if err := s.Validate(); err != nil {
		return nil, err
	}
	return s, nil
}

// decode stores node in out and records its line. The YAML package could fill the structs, but its
// errors name Go types, it rounds 2.5 to an integer, and it takes a missing value for zero.
func (s *Spec) decode(node *yaml.Node, path string, out reflect.Value) error {
	if s.lines[path] == 0 {
		s.lines[path] = node.Line
	}
	if node.Kind == yaml.AliasNode {
		node = node.Alias
	}
	isShards := out.Type() == reflect.TypeFor[Shards]()
	switch {
	case len(s.lines) > maxValues:
		return s.Errorf(path, "the spec has more than %d values", maxValues)
	case node.Tag == "!!null" && out.Kind() == reflect.Slice:
		return nil
	case node.Tag == "!!null":
		return s.Errorf(path, "the value is missing")
	case isShards && node.Kind == yaml.SequenceNode:
		return s.decode(node, path, out.FieldByName("Ranges"))
	case isShards:
		var n int
		isNumber := node.Tag == "!!int" && node.Decode(&n) == nil
		if !isNumber || n < 1 || n > MaxShards {
			return s.Errorf(path, `must be a number from 1 to %d, or a list such as ["-80", "80-"]`, MaxShards)
		}
		out.Set(reflect.ValueOf(ShardCount(n)))
	case out.Kind() == reflect.Struct:
		return s.decodeKeys(node, path, out)
	case out.Kind() == reflect.Slice:
		if node.Kind != yaml.SequenceNode {
			return s.Errorf(path, "must be a list")
		}
		out.Set(reflect.MakeSlice(out.Type(), len(node.Content), len(node.Content)))
		for i, item := range node.Content {
			if err := s.decode(item, fmt.Sprintf("%s[%d]", path, i), out.Index(i)); err != nil {
				return err
			}
		}
	case node.Kind != yaml.ScalarNode:
		return s.Errorf(path, "must be a single value")
	case out.Kind() == reflect.String:
		out.SetString(node.Value) // the version 8.0 and the shard -08 are not numbers
	case out.Kind() == reflect.Bool:
		if node.Decode(out.Addr().Interface()) != nil {
			return s.Errorf(path, "must be true or false")
		}
	default:
		if node.Tag != "!!int" || node.Decode(out.Addr().Interface()) != nil {
			return s.Errorf(path, "must be a whole number")
		}
	}
	return nil
}

func (s *Spec) decodeKeys(node *yaml.Node, path string, out reflect.Value) error {
	var keys []string // by field index; the unexported field is last
	for field := range out.Type().Fields() {
		if field.IsExported() {
			keys = append(keys, strings.TrimSuffix(field.Tag.Get("yaml"), ",omitempty"))
		}
	}
	if node.Kind != yaml.MappingNode {
		return s.Errorf(path, "expected keys such as %s", strings.Join(keys[:2], " and "))
	}
	for pair := range slices.Chunk(node.Content, 2) {
		key, value := pair[0], pair[1]
		keyPath := strings.TrimPrefix(path+"."+key.Value, ".")
		earlierLine := s.lines[keyPath]
		s.lines[keyPath] = key.Line
		index := slices.Index(keys, key.Value)
		if index < 0 {
			return s.Errorf(keyPath, "unknown key; use %s", strings.Join(keys, ", "))
		}
		if earlierLine > 0 {
			return s.Errorf(keyPath, "the key is already on line %d", earlierLine)
		}
		if err := s.decode(value, keyPath, out.Field(index)); err != nil {
			return err
		}
	}
	return nil
}
