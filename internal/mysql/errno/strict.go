package errno

// FailsStrictWrite reports whether a warning that the evaluation of an expression raises in a query
// is an error in a write under strict mode. MySQL has a list of such numbers, in
// Strict_error_handler. MariaDB rejects every warning, so this has all that its functions raise.
func FailsStrictWrite(number uint16, isMariaDB bool) bool {
	switch number {
	case TruncatedValue, IllegalValue, IncorrectValue, WrongFunctionValue, DataTruncated, ColumnOutOfRange,
		DivisionByZero, DatetimeOverflow, GroupConcatCut, ResultTooLarge:
		return true
	case InvalidLogarithm, JSONOutOfRange, JSONCast:
		return !isMariaDB
	case InvalidString, InvalidTimestamp, RegexpFailed, WrongValue, WrongParameters, UnknownLocale,
		MariaDBBadBase64, MariaDBCannotConvert, MariaDBEmptyCoordinates:
		return isMariaDB
	}
	if !isMariaDB {
		return false
	}
	isAboutCompression := number >= UncompressedTooLarge && number <= CompressedDataCorrupt
	isAboutConversion := number >= MariaDBDataOverflow && number <= MariaDBDynamicColumn
	isAboutJSON := number >= MariaDBJSONBadCharacter && number <= MariaDBJSONPathEmpty
	return isAboutCompression || isAboutConversion || isAboutJSON
}
