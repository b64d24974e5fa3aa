package vindex

// Input is the property of a value that a vindex's result depends on.
type Input uint8

// Kinds of inputs.
const (
	InputBytes   Input = iota // the exact bytes, or the text of a number
	InputNumber               // the integer that the value spells
	InputLoose                // the text without regard to case, accents and trailing spaces
	InputGeneral              // the text as utf8mb4_general_ci or latin1_swedish_ci compares it
	// These are the text as one version of the Unicode Collation Algorithm compares it.
	InputUCA400
	InputUCA520
	InputUCA900
	InputUCA1400
)

// InputOf returns what v uses of its i-th column.
func InputOf(v Vindex, i int) Input {
	switch v := v.(type) {
	case *hash, *numeric, *reverseBits, *region, *null:
		return InputNumber
	case *loose:
		return InputLoose
	case *general:
		return InputGeneral
	case *uca:
		return v.input
	case *multiColHash:
		return InputOf(v.multiCol, i)
	case *multiCol:
		if i < len(v.parts) {
			return InputOf(v.parts[i].vindex, 0)
		}
	case *staticMap:
		if v.fallback == nil || InputOf(v.fallback, 0) == InputNumber {
			return InputNumber
		}
	case *regionJSON:
		if i == 0 {
			return InputNumber
		}
	case *lookup:
		if v.table.folded {
			return InputLoose
		}
	}
	return InputBytes
}

// Equivalent reports whether a and b are the same vindex, or have the same type without parameters.
func Equivalent(a, b Vindex) bool {
	if a == b || a.Type() != b.Type() {
		return a == b
	}
	def, ok := definitionOf(a.Type())
	return ok && def.params == nil && !def.anyParams
}

// Bytes returns the bytes of a string, the text of a number, or the decoded bytes of a hexadecimal
// or bit literal. It fails if a literal is malformed.
func (v Value) Bytes() ([]byte, error) { return bytesOf(v) }
