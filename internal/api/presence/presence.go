// Package presence inspects protobuf field presence. It lists the fields of a message, checks that
// each has explicit presence, and clears fields to simulate a sender that does not know them.
//
// Clearing fields is meant for tests and for the agent option that emulates an older release.
package presence

import (
	"fmt"
	"slices"
	"strconv"
	"strings"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
)

// maxDepth limits the length of a Path. Pelorus messages nest at most three levels deep.
const maxDepth = 8

// Path identifies a nested field by field numbers: 12.4 is field 4 of the message in field 12. A
// path through a repeated message field refers to every element.
type Path []protoreflect.FieldNumber

// String returns the field numbers joined by dots.
func (p Path) String() string {
	parts := make([]string, len(p))
	for i, n := range p {
		parts[i] = strconv.Itoa(int(n))
	}
	return strings.Join(parts, ".")
}

// ParsePaths parses comma-separated paths, such as "11,12.4", and checks that m has these fields.
// An empty string yields no paths.
func ParsePaths(m proto.Message, text string) ([]Path, error) {
	if text == "" {
		return nil, nil
	}
	known := Paths(m)
	var out []Path
	for part := range strings.SplitSeq(text, ",") {
		at := slices.IndexFunc(known, func(p Path) bool { return p.String() == strings.TrimSpace(part) })
		if at < 0 {
			return nil, fmt.Errorf("%s has no field %q; use field numbers, such as 11 or 12.4",
				m.ProtoReflect().Descriptor().Name(), part)
		}
		out = append(out, known[at])
	}
	return out, nil
}

// Paths lists the fields of m and its nested messages in field number order. It does not descend
// into well-known types such as timestamps.
func Paths(m proto.Message) []Path {
	var out []Path
	walk(m.ProtoReflect().Descriptor(), nil, func(p Path, _ protoreflect.FieldDescriptor) {
		out = append(out, slices.Clone(p))
	})
	return out
}

func walk(d protoreflect.MessageDescriptor, prefix Path, visit func(Path, protoreflect.FieldDescriptor)) {
	if len(prefix) >= maxDepth {
		return
	}
	fields := make([]protoreflect.FieldDescriptor, d.Fields().Len())
	for i := range fields {
		fields[i] = d.Fields().Get(i)
	}
	slices.SortFunc(fields, func(a, b protoreflect.FieldDescriptor) int { return int(a.Number() - b.Number()) })
	for _, f := range fields {
		path := append(slices.Clone(prefix), f.Number())
		visit(path, f)
		if isNestedMessage(f) {
			walk(f.Message(), path, visit)
		}
	}
}

// isNestedMessage reports whether f is a message field other than a map or a well-known type.
func isNestedMessage(f protoreflect.FieldDescriptor) bool {
	return f.Message() != nil && !f.IsMap() && f.Message().FullName().Parent() != "google.protobuf"
}

// Hide clears the given fields of m, as if the sender did not know them.
func Hide(m proto.Message, paths ...Path) {
	for _, p := range paths {
		hide(m.ProtoReflect(), p)
	}
}

func hide(m protoreflect.Message, p Path) {
	if len(p) == 0 {
		return
	}
	f := m.Descriptor().Fields().ByNumber(p[0])
	switch {
	case f == nil || !m.Has(f):
	case len(p) == 1:
		m.Clear(f)
	case f.IsList() && f.Message() != nil:
		for i := range m.Get(f).List().Len() {
			hide(m.Get(f).List().Get(i).Message(), p[1:])
		}
	case isNestedMessage(f):
		hide(m.Mutable(f).Message(), p[1:])
	}
}

// Absent returns the names of the unset fields of m, such as server.pid, in declaration order. An
// unset message is listed without its fields.
func Absent(m proto.Message) []string { return absent(m.ProtoReflect(), "") }

func absent(m protoreflect.Message, prefix string) []string {
	var out []string
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		switch f := fields.Get(i); {
		case f.IsList() || f.IsMap():
		case !m.Has(f):
			out = append(out, prefix+string(f.Name()))
		case isNestedMessage(f):
			out = append(out, absent(m.Get(f).Message(), prefix+string(f.Name())+".")...)
		}
	}
	return out
}

// Problems lists the fields of m and its nested messages for which "unset" cannot be distinguished
// from the zero value. A repeated field is accepted only as the sole field of a wrapper message.
// Fields whose full names are in except are skipped.
func Problems(m proto.Message, except ...protoreflect.FullName) []string {
	var out []string
	walk(m.ProtoReflect().Descriptor(), nil, func(_ Path, f protoreflect.FieldDescriptor) {
		if slices.Contains(except, f.FullName()) {
			return
		}
		if why := problem(f); why != "" {
			out = append(out, fmt.Sprintf("%s: %s", f.FullName(), why))
		}
	})
	return out
}

func problem(f protoreflect.FieldDescriptor) string {
	switch {
	case f.IsList() || f.IsMap():
		if f.ContainingMessage().Fields().Len() > 1 {
			return "repeated field has no presence; put it in a wrapper message"
		}
	case !f.HasPresence():
		return "field has no explicit presence"
	}
	return ""
}
