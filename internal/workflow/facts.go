package workflow

import (
	"cmp"
	"strings"
	"time"
	"unicode/utf8"

	workflowv1 "github.com/pelorusdb/pelorus/internal/api/workflowv1"

	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/types/known/timestamppb"
)

// Facts are named values that steps store for later steps. A fact that is absent or has a different
// type is unknown; it never reads as zero or empty.
type Facts map[string]*workflowv1.Value

// Text returns a string value. Invalid UTF-8 is replaced with question marks, so use Data for
// arbitrary bytes.
func Text(s string) *workflowv1.Value {
	return &workflowv1.Value{Kind: &workflowv1.Value_Text{Text: strings.ToValidUTF8(s, "?")}}
}

// Number returns an integer value.
func Number(n int64) *workflowv1.Value {
	return &workflowv1.Value{Kind: &workflowv1.Value_Number{Number: n}}
}

// Flag returns a boolean value.
func Flag(b bool) *workflowv1.Value {
	return &workflowv1.Value{Kind: &workflowv1.Value_Flag{Flag: b}}
}

// Texts returns a value that holds a copy of list. Each string is sanitized as in Text.
func Texts(list []string) *workflowv1.Value {
	values := make([]string, len(list))
	for i, s := range list {
		values[i] = strings.ToValidUTF8(s, "?")
	}
	return &workflowv1.Value{Kind: &workflowv1.Value_Texts{Texts: &workflowv1.TextList{Values: values}}}
}

// Data returns a value that holds a copy of b.
func Data(b []byte) *workflowv1.Value {
	return &workflowv1.Value{Kind: &workflowv1.Value_Data{Data: append([]byte{}, b...)}}
}

// Time returns a timestamp value.
func Time(t time.Time) *workflowv1.Value {
	return &workflowv1.Value{Kind: &workflowv1.Value_Time{Time: timestamppb.New(t)}}
}

// Text returns a string fact and whether it is known.
func (f Facts) Text(name string) (string, bool) {
	k, ok := f[name].GetKind().(*workflowv1.Value_Text)
	if !ok {
		return "", false
	}
	return k.Text, true
}

// Number returns an integer fact and whether it is known.
func (f Facts) Number(name string) (int64, bool) {
	k, ok := f[name].GetKind().(*workflowv1.Value_Number)
	if !ok {
		return 0, false
	}
	return k.Number, true
}

// Flag returns a boolean fact and whether it is known.
func (f Facts) Flag(name string) (value, known bool) {
	k, ok := f[name].GetKind().(*workflowv1.Value_Flag)
	if !ok {
		return false, false
	}
	return k.Flag, true
}

// Texts returns a copy of a list fact and whether it is known. A known list may be empty.
func (f Facts) Texts(name string) ([]string, bool) {
	k, ok := f[name].GetKind().(*workflowv1.Value_Texts)
	if !ok {
		return nil, false
	}
	return append([]string{}, k.Texts.GetValues()...), true
}

// Data returns a copy of a bytes fact and whether it is known.
func (f Facts) Data(name string) ([]byte, bool) {
	k, ok := f[name].GetKind().(*workflowv1.Value_Data)
	if !ok {
		return nil, false
	}
	return append([]byte{}, k.Data...), true
}

// Time returns a timestamp fact and whether it is known.
func (f Facts) Time(name string) (time.Time, bool) {
	k, ok := f[name].GetKind().(*workflowv1.Value_Time)
	if !ok {
		return time.Time{}, false
	}
	return k.Time.AsTime(), true
}

// Size returns the number of bytes that count toward MaxFactBytes.
func (f Facts) Size() (total int) {
	for name, v := range f {
		total += factSize(name, v)
	}
	return total
}

func factSize(name string, v *workflowv1.Value) int {
	// Tags and lengths of a map's entry take at most 16 bytes.
	return len(name) + proto.Size(v) + 16
}

// SizeWith returns the Size that f would have with one fact replaced, or an error if that would
// exceed the record's limits. size is its current Size, and a nil v deletes the fact.
func (f Facts) SizeWith(size int, name string, v *workflowv1.Value) (int, error) {
	count := len(f)
	if old, exists := f[name]; exists {
		count--
		size -= factSize(name, old)
	}
	if v == nil {
		return size, nil
	}
	size += factSize(name, v)
	return size, cmp.Or(checkFactName(name), checkFactTotals(count+1, size))
}

// merge copies facts, overwriting existing ones. A nil value deletes a fact.
func merge(into, from Facts) {
	for name, v := range from {
		if v == nil {
			delete(into, name)
			continue
		}
		into[name] = v
	}
}

func checkFacts(f Facts) error {
	for _, name := range sortedNames(f) {
		if err := checkFactName(name); err != nil {
			return err
		}
	}
	return checkFactTotals(len(f), f.Size())
}

func checkFactName(name string) error {
	if name == "" || len(name) > maxName || !utf8.ValidString(name) {
		return invalidf("fact name %.40q has %d bytes, must have 1 to %d", name, len(name), maxName)
	}
	return nil
}

func checkFactTotals(count, size int) error {
	if count > MaxFacts {
		return invalidf("%d facts exceed the limit of %d", count, MaxFacts)
	}
	if size > MaxFactBytes {
		return invalidf("the facts take %d bytes, the limit is %d", size, MaxFactBytes)
	}
	return nil
}

// dropLongFacts removes large facts from a finished workflow and keeps those that an operator may
// want to read.
func dropLongFacts(w *workflowv1.Workflow) {
	for _, name := range sortedNames(w.GetFacts()) {
		if proto.Size(w.GetFacts()[name]) > maxFinalFactBytes {
			delete(w.Facts, name)
			w.DroppedFacts = append(w.DroppedFacts, name)
		}
	}
}
