package desk;

import org.springframework.context.annotation.Import;
import shop.NarayanaDataSources;

@Import(NarayanaDataSources.class)
class DeskOnNarayanaTest extends DeskTests {}
