package props

import (
	"slices"

	"github.com/pelorusdb/pelorus/internal/sql/catalog"
	"github.com/pelorusdb/pelorus/internal/sql/parse"
)

// OnlyEditsRow reports whether a trigger of db can do no more than assign the columns of its row or
// raise an error. Whether it does so must follow from the row, user variables and NOW(), so that a
// replay takes the same course.
func OnlyEditsRow(db *catalog.Database, trigger catalog.Trigger, mode parse.Mode) bool {
	f := finder{mode: mode}
	f.addBody(db, trigger.Body, trigger.SQLMode, nil)
	if f.result().Changes() {
		return false
	}
	code := tokensOf(trigger.Body, trigger.SQLMode, mode)
	for i, x := range code {
		isCall := code.At(i+1).Word == "("
		isStringFunction := isCall && code[i:].Is("INSERT", "REPLACE")
		usesTables := isWrite(x) && !isStringFunction || code[i:].Is("SELECT", "TABLE")
		// A qualified function can be in any database, and MariaDB's Oracle mode needs no CALL.
		callsFunction := isCall && (db.Function(x.Name) != nil || code.At(i-1).Word == ".")
		callsCode := callsFunction || x.Word == "CALL" || db.Procedure(x.Name) != nil
		usesServer := x.Word == "@@" || namesSequence(x.Name) || code[i:].Starts("VALUE", "FOR")
		// A new UUID always differs from the stored value. Any other result may equal it by chance.
		isUUID := slices.Contains([]string{"UUID", "UUID_SHORT", "UUID_V4", "UUID_V7", "SYS_GUID"}, x.Word)
		isEvaluated := isCall || x.Word == "CURRENT_USER" || x.Word == "CURRENT_ROLE"
		mayDiffer := isEvaluated && !isUUID && Function(x.Word).Is(Nondeterministic|SessionDependent)
		isImpure := usesServer || mayDiffer
		if usesTables || callsCode || isImpure {
			return false
		}
	}
	return true
}
